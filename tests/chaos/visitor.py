"""A client that knows nothing about leaders. It sends each request to any node, once, as a client
with stock AMP does.

kvtwist's own clients find the leader and stay with it. So two nodes seldom get requests for one key
at the same time. With visitors this happens all the time. So a deposed leader, which does not know
it yet, gets requests too.
"""

from __future__ import annotations

from random import Random
from typing import Any

from kvtwist.client.sending.results import Record, result_of
from kvtwist.core.address import parse_address
from kvtwist.errors import NotSent
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake, features
from kvtwist.wire.link.link import Link

_SECONDS = 2.0


class Visitor:
    """Has some methods of `kvtwist.client.client.Client`, with the same errors."""

    def __init__(self, reactor: Any, peers: list[str], random: Random) -> None:
        self._random = random
        deadlines = Timeouts(reactor)
        self._links = [
            Link(reactor, parse_address(peer), _introduce, random.random, deadlines)
            for peer in peers
        ]
        for link in self._links:
            link.start()

    async def get(self, key: bytes) -> Record | None:
        record: Record | None = await self._call(commands.Get, {"key": key})
        return record

    async def put(self, key: bytes, value: bytes) -> int:
        version: int = await self._call(commands.Put, {"key": key, "value": value})
        return version

    async def delete(self, key: bytes) -> bool:
        return bool(await self._call(commands.Delete, {"key": key, "version": None}))

    async def compare_and_set(self, key: bytes, value: bytes, version: int) -> int:
        wanted = {"key": key, "value": value, "version": version}
        new: int = await self._call(commands.CompareAndSet, wanted)
        return new

    async def close(self) -> None:
        for link in self._links:
            await link.stop()

    async def _call(self, command: type[commands.DataCommand], arguments: Values) -> Any:
        up = [link for link in self._links if link.connection is not None]
        if not up:
            raise NotSent("no node is connected")
        asked: Values = arguments | {"timeout_ms": int(1000 * _SECONDS)}
        answer: Values = await self._random.choice(up).call(command, asked, _SECONDS + 0.25)
        return result_of(command, arguments, answer)


def _introduce() -> Handshake:
    return Handshake(features=features(DEFAULT_LIMITS.boxes), library="tests")
