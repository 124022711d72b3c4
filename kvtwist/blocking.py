"""The client for blocking programs: Django, Flask, Celery, scripts, the Python prompt::

    from kvtwist.blocking import Client

    with Client(":8001,:8002,:8003") as kv:
        kv.put("user:42", "alice")

Any number of threads can share one client: their requests travel together. It works on one thread
of its own in each process, also after a fork.

`kvtwist.client.Client` does the work, and describes methods, arguments and errors.
"""

from __future__ import annotations

import _thread
import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.python.failure import Failure

from kvtwist.client import (
    Change,
    Condition,
    Delete,
    Get,
    HeldLock,
    Increment,
    Item,
    Put,
    Record,
    Touch,
)
from kvtwist.client import Client as Core
from kvtwist.client import Lock as CoreLock
from kvtwist.client import Scan as CoreScan
from kvtwist.client import Watch as CoreWatch
from kvtwist.client.loop_client import Batches, LoopClient, described
from kvtwist.errors import LockLost, OutcomeUnknown, Unavailable

__all__ = [
    "Change",
    "Client",
    "Condition",
    "Delete",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Put",
    "Record",
    "Scan",
    "Touch",
    "Watch",
]

_P = ParamSpec("_P")
_Result = TypeVar("_Result")
_Wrapped = TypeVar("_Wrapped")

_START_SECONDS = 2.0
_WAKE_SECONDS = 1.0


class _LoopThread:
    """The thread that runs the event loop of all clients in one process. It starts with the first
    call.

    gevent may patch the standard library at any time. So this class looks up ``threading`` and
    ``_thread`` only when it uses them, and never waits while it holds a lock.

    :ivar is_inherited: whether it belongs to the parent of this process.
    """

    def __init__(self) -> None:
        self._starting = threading.Lock()
        self._started: tuple[asyncio.AbstractEventLoop, threading.Event] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._number = 0
        self.is_inherited = False

    def call(self, function: Callable[[], Deferred[_Result]]) -> _Result:
        """Call *function* on the thread, and wait for its result."""
        if self.is_inherited:
            raise Unavailable("this began in the parent process: begin it again after the fork")
        loop = self._loop or self._start()
        if threading.get_ident() == self._number:
            raise RuntimeError("a function that the client calls must not use a blocking client")
        done = threading.Lock()
        done.acquire()
        running: list[Deferred[_Result]] = []
        results: list[Any] = []

        def ended(result: Any) -> None:
            results.append(result)
            done.release()

        def begin() -> None:
            running.append(maybeDeferred(function).addBoth(ended))

        loop.call_soon_threadsafe(begin)
        try:
            # Python notices a Ctrl-C that arrives just before the wait only when this one ends.
            while not done.acquire(timeout=_WAKE_SECONDS):
                self._check(loop)
        except BaseException:  # Ctrl-C
            if not self.is_inherited:
                loop.call_soon_threadsafe(lambda: running[0].cancel())
            raise
        result = results[0]
        if isinstance(result, Failure):
            result.raiseException()
        return cast("_Result", result)

    def end(self, function: Callable[[], Deferred[None]]) -> None:
        """Like `call`, for cleaning up.

        What the parent process has begun is left to it. When Python exits, the thread is gone.
        """
        if not (self.is_inherited or sys.is_finalizing()):
            self.call(function)

    def _check(self, loop: asyncio.AbstractEventLoop) -> None:
        """:raises OutcomeUnknown: when a call would wait for ever."""
        if self.is_inherited:  # a signal handler or another greenlet has forked
            raise OutcomeUnknown(
                "the process was forked during this call: the parent has its result"
            )
        if not loop.is_running():
            raise OutcomeUnknown("the client's thread has ended with an error: see standard error")

    def _start(self) -> asyncio.AbstractEventLoop:
        with self._starting:
            if self._started is None:
                # The default event loop of Windows does not work with Twisted.
                loop, is_running = asyncio.SelectorEventLoop(self._selector()), threading.Event()
                loop.call_soon(is_running.set)
                self._number = _thread.start_new_thread(loop.run_forever, ())
                self._started = loop, is_running
        started, is_running = self._started
        if not is_running.wait(_START_SECONDS):
            raise RuntimeError(
                "this process does not run threads. With uWSGI, use --enable-threads"
            )
        self._loop = started
        return started

    def _selector(self) -> selectors.BaseSelector:
        """A selector that never returns in a child process.

        Under gevent the thread is a greenlet, which survives a fork. It would repeat the parent's
        calls, and take its wake-ups.
        """
        thread = self

        class Selector(selectors.DefaultSelector):
            """Made only now, because gevent replaces its base class."""

            def select(self, timeout: float | None = None) -> Any:
                events = super().select(timeout)
                if thread.is_inherited:
                    threading.Event().wait()
                return events

        return Selector()


_worker = _LoopThread()
_inherited: list[_LoopThread] = []
"""Never freed: closing the parent's event loop would change the selector that they share."""


def _forked() -> None:
    global _worker
    _worker.is_inherited = True
    _inherited.append(_worker)
    _worker = _LoopThread()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_forked)


def _blocked(
    method: Callable[Concatenate[Core, _P], Deferred[_Result]],
) -> Callable[Concatenate[Any, _P], _Result]:
    """The same method for blocking programs."""

    @described(method, is_blocking=True)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Result:
        return _worker.call(lambda: method(self._core(), *args, **kwargs))

    return call


def _wrapped(
    method: Callable[Concatenate[Core, _P], _Result], wrap: Callable[[_Result], _Wrapped]
) -> Callable[Concatenate[Any, _P], _Wrapped]:
    """The method for blocking programs, if it returns no Deferred."""

    @described(method, is_blocking=True)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Wrapped:
        return wrap(_worker.call(lambda: succeed(method(self._core(), *args, **kwargs))))

    return call


class Scan(Iterator[Item]):
    """`kvtwist.client.Scan` for blocking programs."""

    def __init__(self, scan: CoreScan) -> None:
        self._scan = scan
        self._worker = _worker
        self._items = self._take(Batches(scan))

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on."""
        return self._scan.cursor

    def __next__(self) -> Item:
        return next(self._items)

    def close(self) -> None:
        """End the scan."""
        self._items.close()

    def _take(self, batches: Batches[Item]) -> Generator[Item]:
        try:
            while batch := self._worker.call(batches.take):
                yield from batch
        finally:
            self._worker.end(batches.close)


class Watch(Iterator[Change]):
    """`kvtwist.client.Watch` for blocking programs."""

    def __init__(self, watch: CoreWatch) -> None:
        self._watch = watch
        self._worker = _worker

    @property
    def cursor(self) -> bytes | None:
        """Where another watch can go on."""
        return self._watch.cursor

    def __next__(self) -> Change:
        try:
            return self._worker.call(lambda: Deferred.fromCoroutine(self._watch.__anext__()))
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        """End the watch."""
        self._worker.end(lambda: Deferred.fromCoroutine(self._watch.aclose()))


def _held(lock: CoreLock) -> AbstractContextManager[HeldLock]:
    return _held_on(_worker, lock)


@contextmanager
def _held_on(worker: _LoopThread, lock: CoreLock) -> Generator[HeldLock]:
    try:
        yield worker.call(lock.take)
    except BaseException:
        # After Ctrl-C at the last moment, the program has the lock and does not know it.
        with suppress(LockLost):
            worker.end(lock.give_back)
        raise
    worker.end(lock.give_back)


class Client(LoopClient):
    """A client of one cluster, for any number of threads."""

    get = _blocked(Core.get)
    put = _blocked(Core.put)
    delete = _blocked(Core.delete)
    touch = _blocked(Core.touch)
    add = _blocked(Core.add)
    compare_and_set = _blocked(Core.compare_and_set)
    increment = _blocked(Core.increment)
    batch = _blocked(Core.batch)
    update = _blocked(Core.update)
    get_many = _blocked(Core.get_many)
    put_many = _blocked(Core.put_many)
    delete_many = _blocked(Core.delete_many)
    wait = _blocked(Core.wait)
    scan = _wrapped(Core.scan, Scan)
    watch = _wrapped(Core.watch, Watch)
    lock = _wrapped(Core.lock, _held)

    def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        core = self._made
        if core is not None and not core.is_inherited:
            _worker.end(core.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
