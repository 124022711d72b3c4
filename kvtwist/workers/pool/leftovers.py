"""Finds what a failed job has left running in a child, which must not run beside its retry."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from kvtwist.workers.job_guard import Family


class Leftovers:
    """Make it after the application's import, whose subprocesses do not count.

    Daemon threads do not count either: libraries start them when they first report an error.
    """

    def __init__(self) -> None:
        self._family = Family(os.getppid())  # the guard's, which adopts the orphans
        self._lasting = self._family.members()
        self._executor: _Executor | None = None
        self._before: set[object] = set()

    def watch_loop(self) -> None:
        """Also count the tasks of the running loop, and the calls of ``asyncio.to_thread``."""
        self._executor = _Executor(thread_name_prefix="asyncio")
        asyncio.get_running_loop().set_default_executor(self._executor)

    def begin_job(self) -> None:
        self._before = self._running()

    def exist(self) -> bool:
        return bool(self._running() - self._before or self._family.members() - self._lasting)

    def _running(self) -> set[object]:
        threads = [each for each in threading.enumerate() if not each.daemon]
        if self._executor is None:
            return {*threads}
        others = [each for each in threads if not each.name.startswith("asyncio")]
        return {*others, *self._executor.calls, *asyncio.all_tasks()}


class _Executor(ThreadPoolExecutor):
    def __init__(self, thread_name_prefix: str) -> None:
        super().__init__(thread_name_prefix=thread_name_prefix)
        self.calls: set[Future[Any]] = set()

    def submit(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Future[Any]:
        self.calls.add(call := super().submit(function, *args, **kwargs))
        call.add_done_callback(self.calls.discard)
        return call
