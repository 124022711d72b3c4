"""The process of a twistd program.

This module does what only a program may do, and not a library:

* It sets the reactor's clock (T1), tunes the garbage collector, and drops the contexts of
  Twisted's legacy log.
* It ends the process after an error, with one line on standard error.
* It lets a second SIGTERM end the process at once (T11).
* It handles SIGHUP and SIGUSR1.
* It tells systemd when it has started.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.logger import ILogObserver, Logger
from twisted.python import log

from kvtwist.daemon import systemd
from kvtwist.daemon.exits import EXIT_FAILED, complain, exit_with
from kvtwist.daemon.log import LogWriter
from kvtwist.daemon.options import ProgramOptions
from kvtwist.daemon.process import allow_more_files
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.runtime.twisted_services import IService, MultiService
from kvtwist.wire.clock import make_monotonic

YOUNG_OBJECTS_MAX = 10_000
"""Python's threshold is lower than the objects of the requests in flight, so its collector would
look at each of them several times."""

_log = Logger(namespace="kvtwist.node")


def prepared_reactor(options: ProgramOptions) -> Any:
    """Return the reactor, with a monotonic clock. Call this first in ``makeService``."""
    from twisted.internet import reactor

    options.check_files()
    make_monotonic(reactor)
    assert reactor.seconds is time.monotonic
    reactor.callWhenRunning(_tune_interpreter)
    if options.is_daemon or systemd.is_service():
        later = cast(Any, reactor).callFromThread  # a signal may interrupt a write to the log
        _handle_hangup(lambda: later(_log.info, "SIGHUP is ignored"))
    else:
        reactor.callWhenRunning(_handle_hangup, lambda: signal.raise_signal(signal.SIGTERM))
    return reactor


def _tune_interpreter() -> None:
    gc.freeze()  # full collections need not visit all modules again
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    log.callWithLogger = _call_without_context


def _call_without_context(logger: object, func: Callable[..., Any], *args: Any, **kw: Any) -> Any:
    """The reactor calls this for each event. Twisted's own builds a context for its legacy log,
    which costs a node about a twentieth of its time."""
    try:
        return func(*args, **kw)
    except Exception:
        _log.failure("a bug: an event of a connection has failed")
        return None


def _handle_hangup(handle: Callable[[], object]) -> None:
    """Under ``nohup``, the signal stays ignored."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: handle())


def _handle_rotation_signal(writer: LogWriter | None) -> None:
    if sys.platform != "win32" and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        from twisted.internet import reactor

        later = cast(Any, reactor).callFromThread  # a signal may interrupt a write to the log
        signal.signal(
            signal.SIGUSR1, (lambda *_: later(writer.rotate)) if writer else signal.SIG_IGN
        )


class DidNotStart(SystemExit, Exception):
    """Makes the process that waits for a daemon exit with 1. The reason is printed already.

    twistd reports only an `Exception` to that process, and only `SystemExit` logs no traceback.
    """


class _Terminal(io.TextIOWrapper):
    """A second handle of standard error, which a daemon keeps until it has started.

    twistd passes only 100 bytes of an error to the process that waits at the terminal. So the
    daemon prints the error itself, and that process leaves out twistd's report of `DidNotStart`.
    """

    def __init__(self) -> None:
        super().__init__(io.FileIO(os.dup(2), "w"), errors="backslashreplace", write_through=True)

    def write(self, text: str) -> int:
        return len(text) if DidNotStart.__name__ in text else super().write(text)


@contextlib.contextmanager
def _terminal_kept() -> Iterator[None]:
    before = sys.__stderr__
    with _Terminal() as terminal:
        sys.__stderr__ = terminal  # type: ignore[misc]
        try:
            yield
        finally:
            sys.__stderr__ = before  # type: ignore[misc]


class Program(MultiService):
    """The service of a process that runs what *make* returns, and nothing else.

    :ivar has_failed: whether an error is ending the process. Then it does not report a start.
    """

    has_failed = False

    def __init__(
        self,
        program: str,
        make: Callable[[], IService],
        pidfile: str | None,
        is_daemon: bool,
        log_observer: LogWriter | None,
    ) -> None:
        super().__init__()
        self._program = program
        self._log_observer = log_observer
        self._pidfile = pidfile
        self._is_daemon = is_daemon
        try:
            make().setServiceParent(self)
        except ConfigurationError as error:
            exit_with(program, str(error))
        if not is_daemon:
            self._start_log()
        self._starting = contextlib.ExitStack()
        if is_daemon and sys.__stderr__ is not None:
            self._starting.enter_context(_terminal_kept())

    def setServiceParent(self, parent: Any) -> None:
        """Give twistd what writes the log. ``twistd --logger`` still has priority."""
        if self._log_observer is not None:
            parent.setComponent(ILogObserver, self._log_observer)
        super().setServiceParent(parent)

    def privilegedStartService(self) -> None:
        """Open the port. If another process uses it, end this one."""
        self._start_log()  # a daemon has forked by now
        with self._ending_at_errors():
            super().privilegedStartService()

    def startService(self) -> None:
        """Start the service. If that fails, end the process.

        Only this user can read the files that it creates.
        """
        os.umask(0o077)
        allow_more_files()
        _handle_rotation_signal(self._log_observer)
        with self._ending_at_errors():
            super().startService()
        self._starting.close()  # a pipe that stayed open would block whoever reads it
        if not self.has_failed:
            systemd.notify_ready()  # without a quorum: the next node may start only after this one

    @contextlib.contextmanager
    def _ending_at_errors(self) -> Iterator[None]:
        try:
            yield
        except KvtwistError as error:
            self._remove_pidfile()
            self.drain_log()  # the reason comes last
            if self._is_daemon:
                _log.critical("{error}", error=error)
                complain(self._program, str(error))
                self._starting.close()
                raise DidNotStart(EXIT_FAILED) from None
            exit_with(self._program, str(error))

    def stopService(self) -> Deferred[None]:
        """Stop cleanly. From now on, a second signal ends the process at once."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        stopping: Deferred[None] = super().stopService()
        return stopping.addCallback(lambda _: self.drain_log())

    def _start_log(self) -> None:
        if self._log_observer is not None:
            self._log_observer.queue.start()
            atexit.register(self.drain_log)

    def drain_log(self) -> None:
        if self._log_observer is not None:
            self._log_observer.queue.drain()

    def _remove_pidfile(self) -> None:
        """twistd leaves its pid file if the service ends the process while it starts."""
        if self._pidfile is not None:
            with contextlib.suppress(OSError):
                os.unlink(self._pidfile)
