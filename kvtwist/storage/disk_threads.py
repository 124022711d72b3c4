"""Threads that wait for the disk, so that the reactor does not.

Each thread runs its jobs one after the other. Twisted's ``deferToThread`` costs 0.25 ms for each
job, because it starts, finds and wakes threads through a pool.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import SimpleQueue
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

_Result = TypeVar("_Result")


class Again:
    """What a job returns to run once more, after the jobs that have arrived meanwhile."""


AGAIN: Final = Again()


class Worker(Protocol):
    """Runs jobs outside of the reactor thread, one after the other, in the order of the calls."""

    def do(self, job: Callable[[], _Result | Again]) -> Deferred[_Result]:
        """Run *job*. The Deferred fires on the reactor thread, with the job's result or
        exception."""

    def stop(self) -> Deferred[None]:
        """Finish all jobs that were given, then stop. The Deferred fires when that is done."""


class Thread:
    """A `Worker` with one thread, which starts with the first job.

    :param reactor: an ``IReactorFromThreads``.
    """

    def __init__(self, reactor: Any, name: str) -> None:
        self._reactor = reactor
        self._name = name
        self._jobs: SimpleQueue[tuple[Callable[[], Any], Deferred[Any]] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._stopped: Deferred[None] | None = None

    def do(self, job: Callable[[], _Result | Again]) -> Deferred[_Result]:
        assert self._stopped is None, "a stopped worker takes no jobs"
        if self._thread is None:
            self._thread = threading.Thread(target=self._work, name=self._name, daemon=True)
            self._thread.start()
        done: Deferred[_Result] = Deferred()
        self._jobs.put((job, done))
        return done

    def stop(self) -> Deferred[None]:
        if self._stopped is None:
            self._stopped = Deferred()
            if self._thread is None:
                self._stopped.callback(None)
            else:
                self._jobs.put(None)
        return self._stopped

    def _work(self) -> None:
        while (task := self._jobs.get()) is not None or not self._jobs.empty():
            if task is None:  # a job runs again after the stop
                self._jobs.put(None)
                continue
            job, done = task
            try:
                result = job()
            except BaseException:
                result = Failure()
            if result is AGAIN:
                self._jobs.put(task)
            else:  # a `Failure` calls the errback
                self._reactor.callFromThread(done.callback, result)
        self._reactor.callFromThread(self._end)

    def _end(self) -> None:
        thread, stopped = self._thread, self._stopped
        assert thread is not None and stopped is not None
        thread.join()
        stopped.callback(None)
