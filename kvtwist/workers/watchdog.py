"""Ends a worker whose event loop a handler has frozen, by keeping the GIL or by blocking it."""

from __future__ import annotations

import asyncio
import faulthandler
from collections import Counter
from typing import Final

from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.working.handlers import Running, Start

TICK_SECONDS: Final = 1.0
SECONDS_MAX: Final = 1e6
"""A longer limit counts as none, because ``faulthandler`` would refuse it on Windows."""
_STANDARD_ERROR: Final = 2


class Watchdog:
    """While handlers run, the event loop keeps postponing a timer that needs no GIL.

    If that timer fires, it prints the stack of each thread, and exits with 1.
    """

    def __init__(self) -> None:
        self._running: Counter[float] = Counter()
        self._limit_seconds = 0.0
        self._tick: asyncio.TimerHandle | None = None

    def watch(self, start: Start, seconds: float, job: Job) -> Running:
        """Start a handler that may freeze the event loop for *seconds*."""

        def returned(result: object) -> object:
            self._count(seconds, -1)
            return result

        if seconds >= SECONDS_MAX:
            return start(job)
        self._count(seconds, 1)
        running = start(job)
        running.result.addBoth(returned)
        return running

    def stop(self) -> None:
        self._running.clear()
        self._postpone()

    def _count(self, seconds: float, change: int) -> None:
        self._running += {seconds: change}
        if self._running and max(self._running) != self._limit_seconds:
            self._postpone()

    def _postpone(self) -> None:
        if self._tick is not None:
            self._tick.cancel()
            self._tick = None
            faulthandler.cancel_dump_traceback_later()
        self._limit_seconds = max(self._running, default=0.0)
        if self._limit_seconds:
            seconds = self._limit_seconds + TICK_SECONDS
            faulthandler.dump_traceback_later(seconds, exit=True, file=_STANDARD_ERROR)
            self._tick = asyncio.get_running_loop().call_later(TICK_SECONDS, self._postpone)
