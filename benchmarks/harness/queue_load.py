"""Workers of a queue, each with a client of its own: ``python -m harness.queue_load PEERS``.

It answers ``fill N`` after so many puts, ``start N COUNTER`` once so many workers wait,
``put N PER_SECOND`` and ``run SECONDS`` with the jobs done meanwhile, and ``stop`` when the workers
have ended.
"""

from __future__ import annotations

import asyncio
import sys
from itertools import count

from kvtwist.aio import Client, Increment, Queue

AT_ONCE = 200
SETTLE_SECONDS = 2.0


class Load:
    def __init__(self, peers: str) -> None:
        self._peers, self._done, self._names = peers, 0, map("q{}".format, count())
        self._kv, self._name = Client(peers), next(self._names)
        self._workers: list[asyncio.Task[None]] = []

    @property
    def _jobs(self) -> Queue:
        return self._kv.queue(self._name)

    async def fill(self, number: str) -> None:
        jobs = self._kv.with_timeout(20).queue(self._name)
        for _ in range(0, int(number), AT_ONCE):
            await asyncio.gather(*(jobs.put(b"v" * 100) for _ in range(AT_ONCE)))

    async def start(self, number: str, counter: str = "") -> None:
        self._workers = [asyncio.create_task(self._work(counter)) for _ in range(int(number))]
        await asyncio.sleep(SETTLE_SECONDS)

    async def put(self, number: str, per_second: str) -> None:
        for _ in range(int(number)):
            await self._jobs.put(b"v" * 100)
            await asyncio.sleep(1 / float(per_second))

    async def run(self, seconds: str) -> None:
        await asyncio.sleep(float(seconds))

    async def stop(self) -> None:
        for each in self._workers:
            if each.done():
                each.result()
            each.cancel()
        await asyncio.wait(self._workers)
        self._name = next(self._names)

    async def serve(self) -> None:
        while line := await asyncio.to_thread(sys.stdin.readline):
            before, (name, *arguments) = self._done, line.split()
            await getattr(self, name)(*arguments)
            print(self._done - before, flush=True)

    async def _work(self, counter: str) -> None:
        async with Client(self._peers, timeout_seconds=20) as kv:
            while True:
                async with kv.queue(self._name).take() as job:
                    await job.done(*[Increment(counter)] * bool(counter))
                self._done += 1


if __name__ == "__main__":
    asyncio.run(Load(sys.argv[1]).serve())
