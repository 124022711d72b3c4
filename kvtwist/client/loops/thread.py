"""Lets blocking code call a client: for `kvtwist.blocking` and ``kvcli shell``."""

from __future__ import annotations

import _thread
import asyncio
import errno
import os
import selectors
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar, cast

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvtwist.client.log import write_record
from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.runtime.forks import is_unsafe_for_threads, notice_fork
from kvtwist.runtime.real_clock import real_seconds

_Result = TypeVar("_Result")

_START_WAITS, _START_WAIT_SECONDS = 20, 0.1
"""Many short waits, so that a pause of the process, such as a garbage collection, uses only one."""
_WAKE_SECONDS = 1.0


class _Loop(asyncio.SelectorEventLoop):
    def time(self) -> float:
        return real_seconds()

    def _write_to_self(self) -> None:
        """Wake the loop from another thread.

        asyncio ignores each `OSError` here, also the `TimeoutError` of a signal handler.
        """
        try:
            if (waking := self._csock) is not None:  # type: ignore[attr-defined]
                waking.send(b"\0")
        except OSError as error:
            if error.errno in (None, errno.ETIMEDOUT):  # not from a socket that never blocks
                raise


class LoopThread:
    """The thread that runs the event loop of all clients in one process. It starts with the first
    call.

    gevent may patch the standard library at any time. So this class looks up ``threading`` and
    ``_thread`` only when it uses them, and never waits while it holds a lock.

    The deadlines of calls are timers on the thread. So no call waits once the thread is gone: after
    a fork, after an error, or while Python exits.
    """

    def __init__(self) -> None:
        self._starting = threading.Lock()
        self._started: tuple[asyncio.AbstractEventLoop, threading.Event] | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._number = 0
        self._is_inherited = self._has_ended = False
        self._why_ended = "the client's thread has ended with an error: see standard error"
        self._waiting: set[threading.Lock] = set()

    @property
    def is_inherited(self) -> bool:
        """Whether the thread belongs to the parent of this process."""
        notice_fork()
        return self._is_inherited

    @property
    def is_usable_here(self) -> bool:
        """Whether `call` would hand a call from this thread over, and not refuse it."""
        notice_fork()
        is_gone = self._is_inherited or self._has_ended or sys.is_finalizing()
        return not is_gone and threading.get_ident() != self._number

    def forked(self) -> None:
        self._is_inherited = True

    def check(self) -> None:
        """:raises Unavailable: when the thread is gone."""
        if sys.is_finalizing():
            raise Unavailable("Python is exiting: make this call earlier, or in an atexit handler")
        if self.is_inherited:
            raise Unavailable("this began in the parent process: begin it again after the fork")
        if self._has_ended:
            raise Unavailable(self._why_ended)

    @property
    def loop(self) -> asyncio.AbstractEventLoop:
        return self._loop or self._start()

    def call(self, function: Callable[[], Deferred[_Result]]) -> _Result:
        """Call *function* on the thread, and wait for its result."""
        self.check()
        loop = self.loop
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

        try:
            self._waiting.add(done)
            loop.call_soon_threadsafe(begin)
            # Python notices a Ctrl-C that arrives just before the wait only when this one ends.
            while not (self._has_ended or done.acquire(timeout=_WAKE_SECONDS)):
                if self.is_inherited:  # a signal handler or another greenlet has forked
                    raise OutcomeUnknown(
                        "the process was forked during this call: the parent has its result"
                    )
        except BaseException:  # Ctrl-C
            if not self.is_inherited:
                loop.call_soon_threadsafe(lambda: running[0].cancel() if running else None)
            raise
        finally:
            self._waiting.discard(done)
        if not results:
            raise OutcomeUnknown(self._why_ended)
        result = results[0]
        if isinstance(result, Failure):
            result.raiseException()
        return cast("_Result", result)

    def end(self, function: Callable[[], Deferred[None]]) -> None:
        """Like `call`, for cleaning up.

        What the parent process has begun is left to it. When Python exits, the thread is gone.
        """
        if sys.is_finalizing() or self.is_inherited:
            return
        if self._loop and threading.get_ident() == self._number:  # as the garbage collector may be
            self._loop.call_soon(function)
        else:
            self.call(function)

    def catch_up(self, seconds: float) -> None:
        """Wait up to *seconds* until the thread has begun all that was handed to it so far."""
        if self._loop and self.is_usable_here:
            passed = threading.Lock()
            passed.acquire()
            self._loop.call_soon_threadsafe(passed.release)
            passed.acquire(timeout=seconds)

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        try:
            loop.run_forever()
        except OSError as error:
            if error.errno != errno.EBADF:
                raise
            # uWSGI's master does this just before it reloads.
            self._why_ended = "the client's thread has ended: its file descriptors were closed"
        finally:
            self._has_ended = True
            for done in self._waiting.copy():
                with suppress(RuntimeError):  # this call has just got its result
                    done.release()

    def _start(self) -> asyncio.AbstractEventLoop:
        self.check()
        with self._starting:
            if self._started is None:
                # The default event loop of Windows does not work with Twisted.
                loop, is_running = _Loop(self._selector()), threading.Event()
                loop.call_soon(is_running.set)
                self._number = _thread.start_new_thread(self._run, (loop,))
                self._started = loop, is_running
        started, is_running = self._started
        if not any(is_running.wait(_START_WAIT_SECONDS) for _ in range(_START_WAITS)):
            raise RuntimeError(
                "this process does not run threads. With uWSGI, use --enable-threads"
            )
        self._loop = started
        if is_unsafe_for_threads():
            write_record(
                "a kvtwist client has started its thread in uWSGI's master, so a new worker may "
                "hang: use --py-call-uwsgi-fork-hooks or --lazy-apps",
                None,
            )
        return started

    def _selector(self) -> selectors.BaseSelector:
        """A selector that never returns in a child process.

        Under gevent the thread is a greenlet, which survives a fork. It would repeat the parent's
        calls, and take its wake-ups.
        """
        thread = self

        class Selector(_selector_class()):  # type: ignore[misc]
            """Made only now, because gevent replaces its base class."""

            def select(self, timeout: float | None = None) -> Any:
                events = super().select(timeout)
                if thread.is_inherited:
                    threading.Event().wait()
                if timeout and not events and hasattr(self, "fileno"):
                    os.fstat(self.fileno())  # no timer may use descriptors that the host has closed
                return events

        return Selector()


def _selector_class() -> Any:
    """Avoid gevent's selector on a real thread: it works only on the thread that has made it."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey and monkey.is_module_patched("select") and not monkey.is_module_patched("threading"):
        original = monkey.get_original("selectors", "DefaultSelector")
        # The other classes need parts of `select` that gevent removes, or binds to a thread.
        return original if original.__name__ == "EpollSelector" else selectors.SelectSelector
    return selectors.DefaultSelector
