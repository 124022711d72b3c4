"""One client process of `overload.py`.

    python -m harness.overload_client PEERS TIMEOUT_SECONDS

It reads lines ``SHAPE VALUE_BYTES AMOUNT SECONDS``, and answers each with `Outcomes` as JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from itertools import cycle
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist import aio
from kvtwist.client import Client
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.errors import ManyFailed, NotDone, OutcomeUnknown

KEYS = 2000
KEYS_PER_CALL = 100
STEP_SECONDS = 0.01


@dataclass
class Outcomes:
    """How the puts of one measurement have ended. The times are those of ``time.monotonic``.

    :ivar started: when a burst had made all its calls. Its event loop is blocked until then.
    """

    began: float
    started: float = 0.0
    last_done: float = 0.0
    ended: float = 0.0
    done: int = 0
    not_done: int = 0
    unknown: int = 0

    def add(self, error: BaseException | None) -> None:
        if error is None:
            self.done += 1
            self.last_done = time.monotonic()
        elif isinstance(error, NotDone):
            self.not_done += 1
        elif isinstance(error, OutcomeUnknown):
            self.unknown += 1
        else:
            raise error


class Load:
    """The shapes of load. Each returns when all its calls have ended."""

    def __init__(self, peers: str, timeout_seconds: float) -> None:
        self._value = b""
        self._loop = asyncio.get_running_loop()
        self._client = Client(LoopReactor(self._loop), peers, timeout_seconds=timeout_seconds)
        self._aio = aio.Client(peers, timeout_seconds=timeout_seconds)
        self._keys = cycle([b"key-%d" % number for number in range(KEYS)])
        self._open = 0
        self.outcomes = Outcomes(0.0)

    async def measure(self, shape: str, value_bytes: int, amount: int, seconds: float) -> Outcomes:
        self._value = b"v" * value_bytes
        now = time.monotonic()
        self.outcomes = Outcomes(now, now)
        await getattr(self, shape)(amount, seconds)
        if shape in ("burst", "burst_many"):
            self.outcomes.started = time.monotonic()
        while self._open:
            await asyncio.sleep(STEP_SECONDS)
        self.outcomes.ended = time.monotonic()
        return self.outcomes

    async def closed(self, in_flight: int, seconds: float) -> None:
        """Each put follows the end of another one."""
        await self._closed(self._put, in_flight, seconds)

    async def closed_many(self, in_flight: int, seconds: float) -> None:
        await self._closed(self._put_many, in_flight // KEYS_PER_CALL, seconds)

    async def closed_gather(self, in_flight: int, seconds: float) -> None:
        """One small gather after the other."""
        began = self.outcomes.began
        while time.monotonic() < began + seconds:
            await self.gather(in_flight, 0.0)
        self.outcomes.started = began

    async def burst(self, count: int, _: float) -> None:
        """All puts at once, through the Twisted client."""
        for _number in range(count):
            self._put()

    async def burst_many(self, count: int, _: float) -> None:
        for _number in range(count // KEYS_PER_CALL):
            self._put_many()

    async def gather(self, count: int, _: float) -> None:
        """All puts at once, through the asyncio client."""

        async def put() -> None:
            try:
                await self._aio.put(next(self._keys), self._value)
            except (NotDone, OutcomeUnknown) as error:
                self.outcomes.add(error)
            else:
                self.outcomes.add(None)

        puts = asyncio.gather(*[put() for _number in range(count)])
        await asyncio.sleep(0)  # each task takes its first step
        self.outcomes.started = time.monotonic()
        await puts

    async def steady(self, per_second: int, seconds: float) -> None:
        """Puts begin at a fixed rate, whatever happens to the earlier ones."""
        begun = 0
        while (elapsed := time.monotonic() - self.outcomes.began) < seconds:
            due = int(elapsed * per_second) - begun
            await self.burst(due, 0.0)
            begun += due
            await asyncio.sleep(STEP_SECONDS)

    async def _closed(self, call: Callable[[], Deferred[Any]], count: int, seconds: float) -> None:
        async def worker() -> None:
            while time.monotonic() < self.outcomes.began + seconds:
                await call()

        workers = [Deferred.fromCoroutine(worker()).asFuture(self._loop) for _ in range(count)]
        await asyncio.gather(*workers)

    def _put(self) -> Deferred[Any]:
        self._open += 1
        return self._client.put(next(self._keys), self._value).addBoth(self._ended)

    def _ended(self, result: Any) -> None:
        self._open -= 1
        self.outcomes.add(None if isinstance(result, int) else result.value)

    def _put_many(self) -> Deferred[Any]:
        self._open += 1
        records = {next(self._keys): self._value for _ in range(KEYS_PER_CALL)}
        return self._client.put_many(records).addBoth(self._many_ended)

    def _many_ended(self, result: Any) -> None:
        self._open -= 1
        if not isinstance(result, dict):
            result.trap(ManyFailed)
            for error in result.value.errors.values():
                self.outcomes.add(error)
            result = result.value.results
        for _ in result:
            self.outcomes.add(None)


async def main(peers: str, timeout_seconds: str) -> None:
    """Answer until standard input closes."""
    load = Load(peers, float(timeout_seconds))
    while question := await asyncio.to_thread(sys.stdin.readline):
        shape, value_bytes, amount, seconds = question.split()
        outcomes = await load.measure(shape, int(value_bytes), int(amount), float(seconds))
        print(json.dumps(asdict(outcomes)), flush=True)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
