"""``work`` for blocking programs: handlers run on threads, and the caller waits for a stop."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.blocking import calls
from kvtwist.blocking.django_caches import call_with_caches
from kvtwist.blocking.log import thread_log
from kvtwist.blocking.signals import STOP_SIGNALS, handling_signals
from kvtwist.blocking.thread_queue import ThreadQueue
from kvtwist.client import django_connections
from kvtwist.client.queues.working import timeout_stacks
from kvtwist.client.queues.working.handlers import Running, check_result
from kvtwist.client.queues.working.worker import Stoppable
from kvtwist.errors import Unavailable
from kvtwist.runtime.forks import notice_fork

LOOK_SECONDS: Final = 0.05
_THREAD_NAME: Final = "kvtwist-work"

Runner: TypeAlias = Callable[[Callable[[], object]], object]
"""Makes a call with the context variables that it should have."""


class _Inherited(int):
    """The daemon flag of the handlers' threads. It marks the threads that inherit it."""


_DAEMON: Final[Any] = _Inherited(True)


def threads_left_by_handlers() -> list[threading.Thread]:
    """Return the running threads that are daemons only because a handler has started them."""
    return [
        each
        for each in threading.enumerate()
        if each.daemon is _DAEMON and each.name != _THREAD_NAME and each.is_alive()
    ]


class Threads:
    """Runs calls for the I/O thread. Threads are used again, so that their database connections
    are, and none keeps the process from exiting."""

    def __init__(self) -> None:
        self._loop = calls.worker.loop
        self._calls: ThreadQueue[tuple[Callable[[], object], Deferred[Any]] | None] = ThreadQueue()
        self._count = self._idle = 0
        self._abandoned: set[Deferred[object]] = set()

    def start(self, call: Callable[[], object], run: Runner) -> Running:
        result: Deferred[object] = Deferred()
        ident = 0

        def on_thread() -> object:
            nonlocal ident
            ident = threading.get_ident()
            try:
                return outcome_of(call, run)
            finally:
                ident = 0

        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._run, name=_THREAD_NAME, daemon=_DAEMON).start()
            self._count += 1
        self._calls.put((on_thread, result))
        abandon = partial(self._abandoned.add, result)
        return Running(
            result, abandon, is_thread=True, stack=lambda: timeout_stacks.of_thread(ident)
        )

    def close(self) -> None:
        for _ in range(self._count):
            self._calls.put(None)

    def _run(self) -> None:
        for call, result in iter(self._calls.get, None):
            self._loop.call_soon_threadsafe(self._returned, result, call())
        django_connections.close_all()

    def _returned(self, result: Deferred[object], outcome: object) -> None:
        if result in self._abandoned:  # its slot has gone on with another thread
            self._abandoned.remove(result)
            self._count -= 1
            self._calls.put(None)
        else:
            self._idle += 1
        result.callback(outcome)  # of a failure, its errback


def outcome_of(call: Callable[[], object], run: Runner) -> object:
    """Return the result or the `Failure` of *call*."""
    django_connections.close_old()
    try:
        return check_result(run(partial(call_with_caches, call)))
    except BaseException:
        return Failure()
    finally:
        django_connections.close_old()


class _Working:
    """A worker on the I/O thread, for the thread that waits for it."""

    def __init__(self) -> None:
        self.has_ended = threading.Event()
        self.failure: Failure | None = None
        self.signals = 0
        self.worker: Stoppable | None = None
        self._loop = calls.worker.loop
        self._stops = 0

    def begin(self, worker: Stoppable) -> Deferred[None]:
        self.worker = worker
        worker.run().addBoth(self._ended)
        return succeed(None)

    def signalled(self, *_: object) -> None:
        """At once: the signal may also end a handler's subprocess, which is no failure then."""
        self.signals += 1
        self.stop(self.signals)

    def stop(self, count: int) -> None:
        """Up to so many times in all."""
        self._loop.call_soon_threadsafe(self._stop, count)

    def _stop(self, count: int) -> None:
        while self.worker is not None and self._stops < count:
            self._stops += 1
            self.worker.stop()

    def _ended(self, failure: Failure | None) -> None:
        self.failure = failure
        self.has_ended.set()


def work_until_stopped(
    make: Callable[[Threads], Stoppable],
    stop: threading.Event | None,
    signals: Iterable[int] = STOP_SIGNALS,
) -> None:
    """The first of these *signals* is a stop, and a second one ends the grace time."""
    notice_fork()
    own, threads, working, stopping = calls.worker, Threads(), _Working(), stop or threading.Event()
    with handling_signals(working.signalled, signals):
        try:
            own.call(lambda: working.begin(make(threads)))
            has_ended = False
            while not has_ended and not own.is_inherited:
                own.check()
                has_ended = working.has_ended.wait(LOOK_SECONDS)
                if working.signals:
                    stopping.set()  # for the program's other threads
                if stopping.is_set():
                    working.stop(max(1, working.signals))
        except BaseException:  # from another signal's handler, or the I/O thread is gone
            working.stop(2)
            with suppress(Unavailable):
                while working.worker is not None and not working.has_ended.wait(LOOK_SECONDS):
                    own.check()
            raise
        finally:
            threads.close()
            thread_log.flush()
    if working.failure is not None:
        working.failure.raiseException()
