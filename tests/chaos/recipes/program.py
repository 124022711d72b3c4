"""A blocking or an asyncio program. It appends its notes to NAME.notes, and prints only errors."""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
from pathlib import Path
from threading import Thread
from typing import Any

from twisted.logger import LogLevel, eventAsText, globalLogPublisher

from kvtwist import aio, blocking
from tests.simulation.recipes.plan import Plan
from tests.simulation.recipes.program import Program, Task


class RealProgram(Program):
    now = staticmethod(time.monotonic)  # the same in all processes

    def __init__(self, kv: Any, plan: Plan, number: int, name: str) -> None:
        super().__init__(kv, plan, number, name)
        self._notes = os.open(f"{name}.notes", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        globalLogPublisher.addObserver(self._hear)
        self.note(type(self).__name__, name)

    def note(self, kind: str, *details: object) -> None:
        os.write(self._notes, json.dumps([kind, self.now(), *details]).encode() + b"\n")

    def phase(self) -> str:
        return Path("phase").read_text()

    async def repeat(self, task: Task) -> None:
        while True:
            await self.attempt(task)

    def _hear(self, event: Any) -> None:
        if "log_failure" in event or event["log_level"] >= LogLevel.error:
            print(eventAsText(event))


class AioProgram(RealProgram):
    cancellations = (asyncio.CancelledError,)
    sleep = staticmethod(asyncio.sleep)

    async def run(self) -> None:
        await asyncio.gather(*map(self.repeat, self.tasks()))

    async def attempt(self, task: Task) -> None:
        later = asyncio.get_running_loop().call_later
        await super().attempt(lambda: self.endangered(asyncio.create_task(task()), later))


class BlockingProgram(RealProgram):
    """Each task has a thread. Its coroutine never yields."""

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def run(self) -> None:
        threads = [Thread(target=self.repeat(each).send, args=[None]) for each in self.tasks()]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


class Awaited:
    """Gives a blocking client, and all that it returns, the syntax of an asynchronous one."""

    def __init__(self, wrapped: Any) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        return Awaited(found) if callable(found) else found

    def __call__(self, *arguments: Any, **options: Any) -> Awaited:
        options = {name: getattr(each, "_wrapped", each) for name, each in options.items()}
        return Awaited(self._wrapped(*arguments, **options))

    def __await__(self) -> Any:
        yield from ()
        return self._wrapped

    async def __aenter__(self) -> Awaited:
        return Awaited(self._wrapped.__enter__())

    async def __aexit__(self, *error: Any) -> Any:
        return self._wrapped.__exit__(*error)


def main() -> None:
    peers, fields, number, name = json.loads(sys.argv[1])
    plan = Plan(*fields)
    options = {"timeout_seconds": plan.timeout_seconds}
    if number % 2:
        asyncio.run(AioProgram(aio.Client(peers, **options), plan, number, name).run())
    else:
        BlockingProgram(Awaited(blocking.Client(peers, **options)), plan, number, name).run()


if __name__ == "__main__":
    main()
