"""Replaces Django's broken database connections before the jobs of asyncio workers.

The async ORM and ``sync_to_async`` run the queries of all jobs on one thread, in order. So:

* The jobs share a connection with each other and with the rest of the program. Any of them may have
  an open cursor, so a connection that works is never closed.
* The check is queued for that thread, and not awaited. It still precedes the job's queries, and
  a job without queries does not wait for another job's.
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from typing import Final

from kvtwist.client import django_connections

QUEUED_MAX: Final = 1000
FLUSH_SECONDS: Final = 0.1

_queued: set[asyncio.Task[None]] = set()


async def queue_check() -> None:
    """Have the ORM's thread close its broken connections before it runs the caller's queries."""
    if django_connections.is_set_up() and len(_queued) < QUEUED_MAX:
        task = asyncio.create_task(_check())
        _queued.add(task)
        task.add_done_callback(_queued.discard)
        await asyncio.sleep(0)  # lets that task reach the thread first


async def flush() -> None:
    """Wait for the checks that this event loop has queued, but not for a thread that hangs."""
    if own := [task for task in _queued.copy() if task.get_loop() is asyncio.get_running_loop()]:
        await asyncio.wait(own, timeout=FLUSH_SECONDS)


async def _check() -> None:
    if asgiref := sys.modules.get("asgiref.sync"):
        with suppress(RuntimeError):  # the thread takes no more calls, and so no queries
            await asgiref.sync_to_async(django_connections.close_broken)()
