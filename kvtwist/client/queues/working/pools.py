"""Where a worker runs its handlers. The pool of processes is in `kvtwist.workers.pool`."""

from __future__ import annotations

import os
from math import inf
from typing import Any, Protocol

from twisted.internet.defer import Deferred

from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working.handlers import Running, Start


class Slot(Protocol):
    """Runs one handler at a time. The worker claims a job for it only while it is ready."""

    @property
    def is_ready(self) -> bool: ...
    @property
    def pid(self) -> int:
        """The process that runs its next handler, while it is ready."""

    async def prepare(self) -> None: ...
    def start(self, job: Job) -> Running: ...
    async def abandon(self, returned: Deferred[None], limit_at_seconds: float) -> None:
        """Give up the interrupted handler. The worker releases its job when this returns."""

    async def close(self) -> None: ...


class Pool(Protocol):
    """Makes the slots of one queue."""

    def slot(self) -> Slot: ...


class HandlersHang(TimeoutError):
    """Handlers that have exceeded their time limit have blocked all slots for ``hang_seconds``."""


class SlotFailed(ChildProcessError):
    """A slot cannot start its process. The jobs of the other slots are healthy, and may finish."""


class LocalPool:
    """Runs handlers on threads or as tasks of this process, which cannot force them to end.

    A slot goes on beside its abandoned handler, unless there are more of those than slots. Then it
    is blocked until one returns. An abandoned handler *hangs* once its time limit has passed.
    """

    def __init__(
        self, source: Source, start: Start, slots: int, hang_seconds: float | None
    ) -> None:
        self.start = start
        self._source = source
        self._slots = slots
        self._hang_seconds = hang_seconds
        self._abandoned: dict[Deferred[None], float] = {}
        """The time limit of each handler that has yet to return."""
        self._blocked: list[Deferred[None]] = []

    def slot(self) -> Slot:
        return _LocalSlot(self)

    async def go_on_beside(self, returned: Deferred[None], limit_at_seconds: float) -> None:
        """Return when the slot of an abandoned handler may take another job."""
        if returned.called:
            return
        kv = self._source.kv
        self._abandoned[returned] = limit_at_seconds
        returned.addCallback(lambda _: self._has_returned(returned))
        if len(self._abandoned) <= self._slots:
            return
        state = "hang" if limit_at_seconds <= kv.seconds() else "outlast their lost jobs"
        news = f"{state}: the worker runs one job fewer until one of them ends"
        kv.links.log.report(f"handlers of {self._source.what}", news)
        waiting = Deferred[None](self._blocked.remove)
        self._blocked.append(waiting)
        timer = self._hang_timer() if len(self._blocked) == self._slots else None
        try:
            await waiting
        finally:
            if timer is not None and timer.active():
                timer.cancel()

    def _has_returned(self, returned: Deferred[None]) -> None:
        del self._abandoned[returned]
        if self._blocked:
            self._blocked.pop().callback(None)  # the last one, which has the timer

    def _hang_timer(self) -> Any:
        kv = self._source.kv
        if inf in self._abandoned.values():
            news = "outlast their lost jobs, so this worker runs no jobs until one of them ends"
            kv.links.log.error(f"all handlers of {self._source.what}", news)
        seconds = max(0.0, max(self._abandoned.values()) - kv.seconds()) + (self._hang_seconds or 0)
        return kv.reactor.callLater(seconds, self._report_hang) if seconds < inf else None

    def _report_hang(self) -> None:
        subject, seconds = f"all handlers of {self._source.what}", self._hang_seconds
        if seconds is None:
            self._source.kv.links.log.error(
                subject,
                "hang, so this worker runs no jobs. Pass hang_seconds to work: it then raises "
                "TimeoutError, so that a supervisor can restart the process",
            )
        else:
            error = HandlersHang(f"{subject} hang, and none has returned within {seconds:g} s")
            self._blocked.pop().errback(error)


class _LocalSlot:
    def __init__(self, pool: LocalPool) -> None:
        self._pool = pool
        self._abandoned: tuple[Deferred[None], float] | None = None

    @property
    def is_ready(self) -> bool:
        return self._abandoned is None

    @property
    def pid(self) -> int:
        return os.getpid()

    async def prepare(self) -> None:
        if self._abandoned is not None:
            await self._pool.go_on_beside(*self._abandoned)
            self._abandoned = None

    def start(self, job: Job) -> Running:
        return self._pool.start(job)

    async def abandon(self, returned: Deferred[None], limit_at_seconds: float) -> None:
        self._abandoned = returned, limit_at_seconds

    async def close(self) -> None:
        """The threads belong to the caller of ``work``."""
