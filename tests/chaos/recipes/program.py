"""A blocking or an asyncio program. It appends its notes to NAME.notes, and prints only errors."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import Any

from twisted.logger import LogLevel, eventAsText, globalLogPublisher

from kvtwist import aio, blocking
from tests.simulation.planting import Patch
from tests.simulation.recipes.claims import note_claims
from tests.simulation.recipes.jobs import Task, is_expected
from tests.simulation.recipes.plan import Plan
from tests.simulation.recipes.program import Program


class RealProgram(Program):
    now = staticmethod(time.monotonic)  # the same in all processes
    is_stopping = False

    def __init__(self, kv: Any, plan: Plan, number: int, name: str) -> None:
        super().__init__(kv, plan, number, name)
        self._notes = os.open(f"{name}.notes", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        globalLogPublisher.addObserver(self._hear)
        logging.getLogger("kvtwist").addFilter(self._is_problem)
        note_claims(Patch(), lambda _: self)
        wall_seconds = time.time
        time.time = lambda: wall_seconds() + self.wall_error_seconds
        self.note(type(self).__name__, name)

    def note(self, kind: str, *details: object) -> None:
        os.write(self._notes, json.dumps([kind, self.now(), *details]).encode() + b"\n")

    def phase(self) -> str:
        return Path("phase").read_text()

    def poison(self) -> None:
        """The campaign kills it, so that each other death is an error."""
        Path(f"{self.name}.poisoned").touch()

    async def repeat(self, task: Task) -> None:
        while not self.is_stopping:
            await self.attempt(task)

    def exit(self) -> None:
        self.note("exit", self.name)
        os._exit(0)

    def _is_problem(self, record: logging.LogRecord) -> bool:
        error = record.exc_info[1] if record.exc_info else None
        return record.levelno >= logging.ERROR and not is_expected(record.getMessage(), error)

    def _hear(self, event: Any) -> None:
        if "log_failure" in event or event["log_level"] >= LogLevel.error:
            print(eventAsText(event))


class AioProgram(RealProgram):
    cancellations = (asyncio.CancelledError,)
    sleep = staticmethod(asyncio.sleep)

    async def run(self) -> None:
        self._running: set[asyncio.Task[None]] = set()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, self._stop)
        await asyncio.gather(*map(self.repeat, self.tasks()))
        self.exit()

    async def attempt(self, task: Task) -> None:
        async def start() -> None:
            if not self.is_stopping:
                running = asyncio.create_task(task())
                self._running.add(running)
                running.add_done_callback(self._running.remove)
                await self.endangered(running, asyncio.get_running_loop().call_later)

        await super().attempt(start)

    def _stop(self) -> None:
        self.is_stopping = True
        for each in self._running:
            each.cancel()


class BlockingProgram(RealProgram):
    """Each task has a thread. Its coroutine never yields. One ``work`` has the main thread, and so
    gets SIGTERM. The process exits when each has returned."""

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def run(self) -> None:
        self._stop, tasks = Event(), self.tasks()
        works = [each for each in tasks if getattr(each, "func", each).__name__ == "work"]
        others = [each for each in tasks if each not in works] + works[1:]
        threads = [Thread(target=_complete, args=[self.repeat(each)]) for each in others]
        for thread in threads:
            thread.start()
        if works:
            _complete(self.repeat(works[0]))
            for thread in threads[len(tasks) - len(works) :]:
                thread.join()
            self.exit()
        Event().wait()

    async def work(self, queue: Any, handle: Callable[[Any], Any], **options: Any) -> None:
        await queue.work(lambda job: _complete(handle(Awaited(job))), stop=self._stop, **options)
        self.is_stopping = True


def _complete(coroutine: Any) -> None:
    with suppress(StopIteration):
        coroutine.send(None)


class Awaited:
    """Gives a blocking client, and all that it returns, the syntax of an asynchronous one."""

    def __init__(self, wrapped: Any) -> None:
        self._wrapped = wrapped

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._wrapped, name)
        return Awaited(found) if callable(found) else found

    def __call__(self, *arguments: Any, **options: Any) -> Awaited:
        options = {name: getattr(each, "_wrapped", each) for name, each in options.items()}
        return Awaited(self._wrapped(*(getattr(e, "_wrapped", e) for e in arguments), **options))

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
