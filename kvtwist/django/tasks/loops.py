"""Runs async tasks on lasting event loops, so that they can keep connections.

A loop has one Django task at a time, so a task that blocks its loop holds up no other slot.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

from asgiref.sync import AsyncToSync, SyncToAsync, async_to_sync, iscoroutinefunction

_loops: list[_Loop] = []
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_loops.clear)


def call_task(task: Any, /, *args: Any, **kwargs: Any) -> object:
    """Like ``task.call``, but async tasks that do not overlap get the same event loop."""
    if not iscoroutinefunction(task.func) or not _can_choose_loop():
        return task.call(*args, **kwargs)
    while not (loop := next((each for each in _loops if each.in_use.acquire(False)), None)):
        _loops.append(_Loop())
    try:
        return loop.call(partial(task.acall, *args, **kwargs))
    finally:
        loop.in_use.release()


def _can_choose_loop() -> bool:
    """Whether asgiref has the private attributes that `_Loop` needs."""
    module = sys.modules.get("asgiref.current_thread_executor")
    return (
        hasattr(SyncToAsync, "threadlocal")
        and hasattr(AsyncToSync, "executors")
        and hasattr(AsyncToSync, "loop_thread_executors")
        and hasattr(getattr(module, "CurrentThreadExecutor", None), "run_until_future")
    )


class _Loop:
    """An event loop on its own thread, because the slot's thread serves ``sync_to_async``."""

    def __init__(self) -> None:
        self.in_use = threading.Lock()
        self._loop = asyncio.new_event_loop()
        self._task: asyncio.Task[Any] | None = None
        self._exit: BaseException | None = None
        self._cancellation: BaseException | None = None
        threading.Thread(target=self._serve, name="kvtwist-task-loop", daemon=True).start()

    def call(self, function: Callable[[], Awaitable[object]]) -> object:
        started: Future[Any] = Future()
        self._exit = self._cancellation = None
        # asgiref has no public way to choose the loop of `async_to_sync`.
        chosen = SyncToAsync.threadlocal
        chosen.main_event_loop, chosen.main_event_loop_pid = self._loop, os.getpid()
        try:
            return async_to_sync(self._run)(function, started)
        except BaseException as error:
            # If a signal's handler has raised this, the task runs on. Its cleanup may need the
            # ORM, so resume the executor, which asgiref stops at the task's end.
            if not started.cancel():
                self._loop.call_soon_threadsafe(self._cancel)
                started.result().run_until_future(Future())
            if isinstance(error, SystemExit) and self._cancellation is not None:
                raise error from self._cancellation  # which shows where the task was
            raise
        finally:
            chosen.main_event_loop = None  # or a plain task's `async_to_sync` would use it

    async def _run(self, function: Callable[[], Awaitable[object]], started: Future[Any]) -> object:
        executor = AsyncToSync.executors.current
        started.set_result(executor)  # raises if the caller has given up
        AsyncToSync.loop_thread_executors[self._loop] = executor  # for tasks with a new context
        self._loop.set_default_executor(threads := ThreadPoolExecutor())
        self._task = asyncio.current_task()
        try:
            return await function()
        except asyncio.CancelledError as error:
            self._cancellation = error
            raise
        finally:
            self._task = None
            await self._end_leftovers(threads)
            del AsyncToSync.loop_thread_executors[self._loop]
            if self._exit is not None:
                raise self._exit

    async def _end_leftovers(self, threads: ThreadPoolExecutor) -> None:
        """Do as `asyncio.run` does, so that no part of an attempt runs beside its retry."""
        await asyncio.sleep(0)  # a task that is cancelled before its first step never runs
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            for each in others:
                each.cancel()
            await asyncio.wait(others)
        self._loop.set_default_executor(ThreadPoolExecutor())
        await asyncio.to_thread(threads.shutdown)

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        while True:
            try:
                self._loop.run_forever()
            except (SystemExit, KeyboardInterrupt) as error:  # of a subtask or a callback
                self._exit = error
                self._cancel()
