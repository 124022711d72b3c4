"""``work`` for blocking programs: handlers run on threads, and the caller waits for a stop."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.blocking import calls
from kvtwist.recipes.queues.worker import Running, Worker

LOOK_SECONDS: Final = 0.05


class Threads:
    """Runs calls for the I/O thread. Threads are used again, so that their database connections
    are, and none keeps the process from exiting."""

    def __init__(self) -> None:
        self._loop = calls.worker.loop
        self._calls: SimpleQueue[tuple[Callable[[], object], Deferred[None]] | None] = SimpleQueue()
        self._count = self._idle = 0

    def start(self, call: Callable[[], object]) -> Running:
        result: Deferred[None] = Deferred()
        if self._idle:
            self._idle -= 1
        else:
            threading.Thread(target=self._run, name="kvtwist-work", daemon=True).start()
            self._count += 1
        self._calls.put((call, result))
        return Running(result, lambda: None)

    def close(self) -> None:
        for _ in range(self._count):
            self._calls.put(None)

    def _run(self) -> None:
        for call, result in iter(self._calls.get, None):
            self._loop.call_soon_threadsafe(self._returned, result, _failure_of(call))

    def _returned(self, result: Deferred[None], failure: Failure | None) -> None:
        self._idle += 1
        result.callback(failure)  # of a failure, its errback


def _failure_of(call: Callable[[], object]) -> Failure | None:
    try:
        call()
    except BaseException:
        return Failure()
    return None


def work_until_stopped(make: Callable[[Threads], Worker], stop: threading.Event | None) -> None:
    """A first signal is a stop, and a second one ends the grace time."""
    own, threads, stopping = calls.worker, Threads(), stop or threading.Event()
    results, has_ended, signals = list[Any](), threading.Event(), list[int]()

    def begin() -> Deferred[Worker]:
        worker = make(threads)
        worker.run().addBoth(results.append).addCallback(lambda _: has_ended.set())
        return succeed(worker)

    with _noted(signals):
        worker, stops = own.call(begin), 0
        try:
            while not has_ended.wait(LOOK_SECONDS) and not own.is_inherited:
                if signals:
                    stopping.set()  # for the program's other threads
                while stops < max(len(signals), stopping.is_set()):
                    stops += 1
                    own.loop.call_soon_threadsafe(worker.stop)
        except BaseException:  # from another signal's handler
            for _ in range(2):
                own.loop.call_soon_threadsafe(worker.stop)
            has_ended.wait()
            raise
        finally:
            threads.close()
    if results and isinstance(results[0], Failure):
        results[0].raiseException()


@contextmanager
def _noted(signals: list[int]) -> Generator[None]:
    is_main = threading.current_thread() is threading.main_thread()
    before = {each: signal.getsignal(each) for each in (signal.SIGINT, signal.SIGTERM) if is_main}
    before = {n: handler for n, handler in before.items() if handler not in (None, signal.SIG_IGN)}
    try:
        for number in before:
            signal.signal(number, lambda number, _: signals.append(number))
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
