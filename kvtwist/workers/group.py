"""Runs the workers and schedules of one process together, on one event loop."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from kvtwist.client.log import Log
from kvtwist.client.queues.working.pools import SlotFailed
from kvtwist.client.queues.working.worker import Stoppable, Worker
from kvtwist.workers.reporter import Reporter


class WorkerFailed(Exception):
    """A queue or a schedule has failed, which has stopped all others. ``__cause__`` says why."""


class Group:
    """Runs and stops like one `Worker`. Each member comes with its description for errors."""

    def __init__(
        self,
        workers: Sequence[tuple[str, Worker]],
        schedules: Sequence[tuple[str, Stoppable]],
        reporters: Mapping[Worker, Reporter],
        log: Log,
        on_end: Callable[[], None] = lambda: None,
    ) -> None:
        self._workers = workers
        self._schedules = schedules
        self._reporters = reporters
        self._log = log
        self._on_end = on_end
        self._is_stopping = False
        self._error: WorkerFailed | None = None

    def run(self) -> Deferred[None]:
        """Ends when all workers have ended. Fails with `WorkerFailed`."""
        return Deferred.fromCoroutine(self._run())

    def stop(self) -> None:
        """Take and add no more jobs. A second call ends the grace time."""
        is_first, self._is_stopping = not self._is_stopping, True
        first = "running jobs may finish within the grace time, which a further signal ends"
        self._log.info("stopping:", first if is_first else "giving jobs back")
        for _, member in (*self._schedules, *self._workers):
            member.stop()

    def drain(self) -> None:
        """Take and add no more jobs, and let those that run finish."""
        if not self._is_stopping:
            self._log.info("stopping:", "running jobs may finish, however long they take")
        for _, schedule in self._schedules:
            schedule.stop()
        for _, worker in self._workers:
            worker.drain()

    def refuse(self, error: Exception) -> None:
        """Let the running jobs finish, and then fail with *error* as the cause."""
        if self._error is None:
            self._error = WorkerFailed(str(error))
            self._error.__cause__ = error
            self._log.error("the worker takes no more jobs:", str(error))
            self.drain()

    async def _run(self) -> None:
        # All run before a failure can stop any.
        runs = [(what, member.run()) for what, member in (*self._workers, *self._schedules)]
        ends = [running.addErrback(self._failed, what) for what, running in runs]
        for (_, worker), end in zip(self._workers, ends, strict=False):
            if reporter := self._reporters.get(worker):
                reporter.start()
                end.addCallback(lambda _, ended: ended.stop(), reporter)
        await DeferredList(ends[: len(self._workers)])
        for _, schedule in self._schedules:
            schedule.stop()
        await DeferredList(ends[len(self._workers) :])
        self._on_end()
        if self._error is not None:
            raise self._error

    def _failed(self, failure: Failure, what: str) -> None:
        if self._error is None:
            reason = str(failure.value) or type(failure.value).__name__
            self._error = WorkerFailed(f"{what} has stopped the worker: {reason}")
            self._error.__cause__ = failure.value
        if failure.check(SlotFailed):
            self.drain()
        elif not self._is_stopping:
            self.stop()
