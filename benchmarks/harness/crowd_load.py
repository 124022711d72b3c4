"""The load generator for the crowd of `overload.py`: many clients in one process.

    python -m harness.crowd_load PEERS

Like ``peers/etcdload``, it reads ``fill``, and ``crowd`` with the fields of a `Load`, which it
answers with `Counts`.
"""

from __future__ import annotations

import gc
import json
import sys
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from itertools import cycle, islice
from random import choice, expovariate, randrange, sample
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, ensureDeferred, gatherResults
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from harness.generator import KEY_FORMAT, KEYS, REQUEST_SECONDS_MAX, Sample
from harness.script import react
from kvtwist.client import Client, Put
from kvtwist.errors import LockLost, NotDone, OutcomeUnknown, QueueEmpty

WARM_UP_KEYS = 100
"""Enough to open a session in each partition."""
WARM_UP_CLIENTS = 20
"""So many connect at once."""
QUEUES = 16
LATE_SECONDS_MAX = 0.1
"""A generator that is further behind skips calls. Otherwise it would stop reading answers."""
LIGHT_CALLS = 20
LIGHT_SECONDS = 1.0


class Load(NamedTuple):
    """One measurement.

    :ivar callers: of a closed loop, in which each repeats the call.
    :ivar per_second: if above 0, the loop is open: calls begin as a Poisson process of this rate.
    :ivar has_light_load: whether `LIGHT_CALLS` follow, one timeout after the end. Not for etcd.
    """

    value_bytes: int
    callers: int
    seconds: float
    clients: int
    timeout_seconds: float
    call: str
    per_second: float = 0.0
    has_light_load: bool = False

    def __str__(self) -> str:
        return " ".join(["crowd", *map(json.dumps, self)])


@dataclass
class Counts:
    """What became of the calls of a `Load`.

    :ivar offered: the calls that began in the second half of the time, when queues have filled.
    :ivar done: those that succeeded in the second half. The other fields count all calls.
    """

    begun: int = 0
    offered: int = 0
    done: int = 0
    not_done: int = 0
    unknown: int = 0
    light_failures: int | None = None


def _transaction(client: Client, load: Load) -> Awaitable[object]:
    value = b"v" * load.value_bytes
    return client.transaction(*(Put(KEY_FORMAT % each, value) for each in sample(range(KEYS), 2)))


async def _job(client: Client, load: Load) -> None:
    queue = client.queue(f"crowd-{randrange(QUEUES)}")
    await queue.put(b"v" * load.value_bytes)
    async with queue.take(wait_seconds=load.timeout_seconds):
        pass


CALLS: dict[str, Callable[[Client, Load], Awaitable[object]]] = {
    "put": lambda client, load: client.put(KEY_FORMAT % randrange(KEYS), b"v" * load.value_bytes),
    "get": lambda client, _: client.get(KEY_FORMAT % randrange(KEYS)),
    "transaction": _transaction,
    "job": _job,
}


class Measurement:
    """Makes the calls of one `Load`."""

    def __init__(self, reactor: Any, clients: list[Client], load: Load) -> None:
        self._reactor, self._clients = reactor, clients
        self._load: Load = load
        self._now: Callable[[], float] = reactor.seconds
        self._end: float = self._now() + load.seconds
        self._calls: list[Deferred[None]] = []

    async def run(self) -> Counts:
        load, counts, light = self._load, Counts(), Counts()
        if load.per_second:
            await self._offer(counts)
        else:
            callers = islice(cycle(self._clients), load.callers)
            self._calls += [ensureDeferred(self._repeat(each, counts)) for each in callers]
        if load.has_light_load:
            start = self._end + load.timeout_seconds
            for number in range(LIGHT_CALLS):
                await self._until(start + LIGHT_SECONDS * number / LIGHT_CALLS)
                self._begin(light)
        await gatherResults(self._calls, consumeErrors=True)
        counts.light_failures = light.not_done + light.unknown if light.begun else None
        return counts

    async def _repeat(self, client: Client, counts: Counts) -> None:
        while self._now() < self._end:
            await self._call(client, counts)

    async def _offer(self, counts: Counts) -> None:
        due = self._now()
        while due < self._end:
            await self._until(due)
            now = self._now()
            due = max(due, now - LATE_SECONDS_MAX)
            while due <= min(now, self._end):
                self._begin(counts)
                due += expovariate(self._load.per_second)

    def _until(self, at_seconds: float) -> Deferred[None]:
        return deferLater(self._reactor, max(0.0, at_seconds - self._now()), lambda: None)

    def _begin(self, counts: Counts) -> None:
        self._calls.append(ensureDeferred(self._call(choice(self._clients), counts)))

    async def _call(self, client: Client, counts: Counts) -> None:
        counts.begun += 1
        counts.offered += self._is_second_half()
        try:
            await CALLS[self._load.call](client, self._load)
            counts.done += self._is_second_half()
        except NotDone, QueueEmpty, LockLost:
            counts.not_done += 1
        except OutcomeUnknown:
            counts.unknown += 1

    def _is_second_half(self) -> bool:
        return 0 < self._end - self._now() <= self._load.seconds / 2


async def _fill(client: Client, keys: int, value_bytes: int) -> None:
    records = {KEY_FORMAT % number: b"v" * value_bytes for number in range(keys)}
    await client.with_timeout(REQUEST_SECONDS_MAX).put_many(records)


async def _connect(reactor: Any, peers: str, load: Load) -> Client:
    client = Client(reactor, peers, timeout_seconds=load.timeout_seconds)
    await _fill(client, WARM_UP_KEYS, load.value_bytes)
    return client


async def main(reactor: Any, peers: str) -> None:
    """Answer until standard input closes. Clients stay connected between the lines."""
    clients: list[Client] = []
    # Full collections of so many clients and calls would pause all of them at once.
    gc.set_threshold(10_000, 10, 1_000_000)
    while question := await deferToThread(sys.stdin.readline):
        operation, *fields = question.split()
        answer: Sample | Counts = Sample([], 0.0)
        if operation == "fill":
            await _fill(clients[0], KEYS, int(fields[0]))
        else:
            load = Load(*map(json.loads, fields))
            while count := min(WARM_UP_CLIENTS, max(0, load.clients - len(clients))):
                clients += await gatherResults(
                    [ensureDeferred(_connect(reactor, peers, load)) for _ in range(count)]
                )
            answer = await Measurement(reactor, clients[: load.clients], load).run()
        gc.collect()
        print(json.dumps(asdict(answer)), flush=True)


if __name__ == "__main__":
    react(main, *sys.argv[1:])
