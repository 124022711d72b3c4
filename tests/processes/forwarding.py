"""Forwards large values while small requests continue: a program for one test.

    python -m tests.processes.forwarding SECONDS PORT_1 PORT_2

It writes and reads values of 16 MiB for this time. It sends them to node-1, but node-2 owns their
keys. Meanwhile it reads a small value in the same way, and pings both nodes. Each of these uses its
own connection.

At the end it prints a line of JSON: the number of each operation, the errors, the longest time of a
small request, and the peers that each node cannot reach.
"""

from __future__ import annotations

import json
import random
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.internet.task import deferLater, react
from twisted.protocols import amp

from kvtwist.core.address import Address, parse_address
from kvtwist.errors import KvtwistError
from kvtwist.wire.clock import make_monotonic
from kvtwist.wire.commands import (
    REQUEST_TIMEOUT_MS,
    DescribeTopology,
    Get,
    Ping,
    Put,
    Status,
)
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake, features
from kvtwist.wire.link.link import Link
from kvtwist.wire.values import read_topology

VALUE_BYTES = 16 << 20
LARGE_SECONDS_MAX = 20.0
WRITERS = 2
DONE_MIN = Counter({"put": 2, "large get": 2, "get": 10, "ping 1": 10, "ping 2": 10})
PAUSE_SECONDS = 0.02


async def connected(link: Link) -> None:
    """Wait for up to five seconds."""
    for _ in range(5):
        if link.connection is None:
            await link.when_attempt_ended(1.0)


class Load:
    """The requests and their results."""

    def __init__(self, reactor: Any, seconds: float, nodes: list[Address]) -> None:
        self._reactor = reactor
        self._deadlines = Timeouts(reactor)
        self._end = reactor.seconds() + seconds
        self._nodes = nodes
        self.done: Counter[str] = Counter()
        self.failed: list[str] = []
        self.slowest_ms: Counter[str] = Counter()

    async def run(self) -> None:
        """Send all kinds of requests at once, until the time is over and enough are done."""
        keys = await self._keys_of(self._nodes[1])
        small = keys.pop()
        writers = [self._large(key, bytes([at]) * VALUE_BYTES) for at, key in enumerate(keys)]
        await self._call(self._link_to(0), "setup", Put, {"key": small, "value": b"small"})
        others = [
            self._small("get", self._link_to(0), Get, {"key": small}),
            *(self._small(f"ping {at + 1}", self._link_to(at), Ping, {}) for at in (0, 1)),
        ]
        await gatherResults([Deferred.fromCoroutine(each) for each in (*writers, *others)])

    def _goes_on(self) -> bool:
        is_short = bool(DONE_MIN - self.done) and not self.failed
        return is_short or self._reactor.seconds() < self._end

    def _link_to(self, node: int) -> Link:
        link = Link(
            self._reactor,
            self._nodes[node],
            lambda: Handshake(features=features(DEFAULT_LIMITS.boxes), library="tests"),
            random.random,
            self._deadlines,
        )
        link.start()
        return link

    async def _keys_of(self, owner: Address) -> list[bytes]:
        link = self._link_to(0)
        await connected(link)
        table = read_topology(await link.call(DescribeTopology, {}, 5.0))
        keys = (b"key-%d" % number for number in range(1000))
        return [key for key in keys if table.leader_address(table.partition_of(key)) == owner][
            : WRITERS + 1
        ]

    async def unreachable(self, node: int) -> list[str]:
        """Return the peers that a node cannot reach on its control links."""
        answer = await self._call(self._link_to(node), "status", Status, {})
        return ["no answer"] if answer is None else list(answer["unreachable"])

    async def _large(self, key: bytes, value: bytes) -> None:
        link = self._link_to(0)
        asked = {"key": key, "timeout_ms": int(1000 * LARGE_SECONDS_MAX)}
        while self._goes_on():
            await self._call(link, "put", Put, {**asked, "value": value}, LARGE_SECONDS_MAX)
            answer = await self._call(link, "large get", Get, {**asked}, LARGE_SECONDS_MAX)
            if answer is not None and answer["value"] != value:
                self.failed.append("another value than was written")

    async def _small(
        self, name: str, link: Link, command: type[amp.Command], arguments: dict[str, Any]
    ) -> None:
        while self._goes_on():
            began = self._reactor.seconds()
            await self._call(link, name, command, arguments)
            took_ms = int((self._reactor.seconds() - began) * 1000)
            self.slowest_ms[name] = max(self.slowest_ms[name], took_ms)
            await deferLater(self._reactor, PAUSE_SECONDS, lambda: None)

    async def _call(
        self,
        link: Link,
        name: str,
        command: type[amp.Command],
        arguments: dict[str, Any],
        seconds: float = REQUEST_TIMEOUT_MS / 1000,
    ) -> dict[str, Any] | None:
        try:
            await connected(link)
            answer = await link.call(command, arguments, seconds)
        except KvtwistError as error:
            self.failed.append(f"{name}: {error!r}")
            return None
        self.done[name] += 1
        return answer


async def _main(reactor: Any, seconds: str, *ports: str) -> None:
    load = Load(reactor, float(seconds), [parse_address(f":{port}") for port in ports])
    await load.run()
    unreachable = [await load.unreachable(node) for node in range(len(ports))]
    said = {
        "done": load.done,
        "failed": load.failed,
        "slowest_ms": load.slowest_ms,
        "unreachable": dict(zip(ports, unreachable, strict=True)),
    }
    print(json.dumps(said), flush=True)


def _run(main: Callable[..., Awaitable[None]]) -> None:
    from twisted.internet import reactor

    make_monotonic(reactor)
    react(lambda reactor: ensureDeferred(main(reactor, *sys.argv[1:])))  # type: ignore[arg-type]


if __name__ == "__main__":
    _run(_main)
