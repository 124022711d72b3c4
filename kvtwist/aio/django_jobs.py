"""Recycles Django's database connections around the jobs of asyncio workers.

The async ORM and ``sync_to_async`` run the queries of all jobs on one thread, in order. So:

* The jobs share a connection. While another job runs, which may have an open cursor, only a broken
  connection is closed.
* The recycling is queued for that thread, and not awaited. It still precedes the job's queries, and
  a job without queries does not wait for another job's.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from kvtwist.client import django_connections
from kvtwist.forks import after_fork

QUEUED_MAX: Final = 1000
FLUSH_SECONDS: Final = 0.1

_jobs: set[object] = set()
_queued: set[asyncio.Task[None]] = set()
after_fork(_jobs.clear)


@asynccontextmanager
async def recycling() -> AsyncGenerator[None]:
    """Surround one call of a handler."""
    _jobs.add(job := object())
    try:
        if django_connections.is_set_up():
            is_alone = len(_jobs) == 1
            _queue(django_connections.close_old if is_alone else django_connections.close_broken)
            await asyncio.sleep(0)  # lets that task reach the thread first
        yield
    finally:
        _jobs.discard(job)
        if not _jobs and django_connections.is_set_up():
            _queue(django_connections.close_old)


async def flush() -> None:
    """Wait for the recycling that this event loop has queued, but not for a thread that hangs."""
    if own := [task for task in _queued.copy() if task.get_loop() is asyncio.get_running_loop()]:
        await asyncio.wait(own, timeout=FLUSH_SECONDS)


def _queue(close: Callable[[], None]) -> None:
    async def run() -> None:
        with suppress(RuntimeError):  # the thread takes no more calls, and so no queries
            await sys.modules["asgiref.sync"].sync_to_async(close)()

    if len(_queued) < QUEUED_MAX and "asgiref.sync" in sys.modules:
        task = asyncio.create_task(run())
        _queued.add(task)
        task.add_done_callback(_queued.discard)
