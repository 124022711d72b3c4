"""``twistd kvnode``: the command line of a node, and its process.

This module does what only a program may do, and not a library:

* It sets the reactor's clock (T1).
* It names the log file after the node (T2).
* It ends the process after an error, with one line on standard error.
* It lets a second SIGTERM end the process at once (T11).
* It handles SIGHUP and SIGUSR1.
"""

from __future__ import annotations

import atexit
import contextlib
import gc
import io
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NoReturn, cast

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred
from twisted.internet.error import ReactorNotRunning
from twisted.logger import ILogObserver, Logger
from twisted.python import usage

from kvtwist import software
from kvtwist.core.text import printable
from kvtwist.errors import ConfigurationError, HasLeft, KvtwistError
from kvtwist.node.monitoring import log
from kvtwist.node.monitoring.log import LogObserver
from kvtwist.node.monitoring.process import allow_more_files
from kvtwist.node.option_sources import read_sources, with_sources
from kvtwist.node.options import EXPLANATION, FLAGS, PARAMETERS, node_config
from kvtwist.service import Node, NodeConfig
from kvtwist.wire.clock import make_monotonic

EXIT_FAILED = 1
EXIT_USAGE = 2
_TWISTD_PIDFILE = "twistd.pid"
_OF_TWISTD = re.compile(
    r"option (-[nldug]|--(nodaemon|logfile|pidfile|rundir|syslog|uid|gid|umask)) not recognized"
)

_log = Logger(namespace="kvtwist.node")


class Options(usage.Options):
    """The command line of ``twistd kvnode``."""

    synopsis = "[options]"
    optParameters = PARAMETERS
    optFlags = FLAGS

    config: NodeConfig

    def __init__(self) -> None:
        self._flags: set[str] = set()
        super().__init__()
        self._flags.clear()  # those were the defaults

    def __setitem__(self, option: str, value: object) -> None:
        """Twisted's parser does not tell a flag from a default."""
        self._flags.add(option)
        super().__setitem__(option, value)

    @property
    def pidfile(self) -> str | None:
        """The file where twistd writes the process id, if any."""
        return None if self.parent is None else self.parent["pidfile"]

    @property
    def is_daemon(self) -> bool:
        """Whether twistd runs in the background."""
        return self.parent is not None and not self.parent["nodaemon"]

    def parseOptions(self, options: list[str] | None = None) -> None:
        """End the process if an option is wrong. twistd itself would print pages of help and exit
        with 0."""
        try:
            super().parseOptions(options)
        except (usage.UsageError, ConfigurationError) as error:
            message = str(error).removeprefix("Parameter type enforcement failed: ")
            if found := _OF_TWISTD.match(message):
                message = f"{found[1]} is an option of twistd: put it before kvnode"
            _exit(f"{message} (see twistd kvnode --help)", EXIT_USAGE)

    def getUsage(self, width: int | None = None) -> str:
        options = re.sub(r"\s+\[default:\s+\]", "", super().getUsage(width))
        return f"{options}{EXPLANATION}"

    def opt_version(self) -> None:
        """Display kvtwist's version and exit."""
        sys.stdout.write(f"kvtwist {software()}\n")
        raise SystemExit(0)

    def parseArgs(self, *rest: str) -> None:
        """``kvnode`` has only options."""
        if rest:
            raise usage.UsageError(f"{rest[0]!r} is not an option: options start with --")

    def postOptions(self) -> None:
        """Check the options together, and create the node's configuration."""
        found = read_sources(os.environ, self["config"])
        taken = {option: each for option, each in found.items() if option not in self._flags}
        self.update({option: each.value for option, each in taken.items()})
        try:
            self.config = node_config(self)
        except ConfigurationError as error:
            raise ConfigurationError(with_sources(str(error), taken)) from error
        self._name_files()

    def _name_files(self) -> None:
        """Name the log file after the node, and write no pid file, unless the user chose names
        (T2).

        After a crash, a pid file may have the id of another program, and twistd would refuse to
        start. The lock of the data directory prevents a second process instead.
        """
        if self.parent is None:
            return
        if self.parent["pidfile"] == _TWISTD_PIDFILE:
            self.parent["pidfile"] = ""
        if self.parent["logfile"] is None and not self.parent["nodaemon"]:
            self.parent["logfile"] = f"kvnode-{self.config.name}.log"

    def check_files(self) -> None:
        """End the process if twistd could not write its files. It would print a traceback."""
        twistd: Mapping[str, Any] = self.parent or {}
        logfile = None if twistd.get("syslog") else twistd.get("logfile")
        if logfile and logfile != "-":
            _check_writable("--logfile", logfile)
        if self.pidfile and not twistd.get("chroot"):  # there, the path means another file
            _check_writable("--pidfile", self.pidfile)

    def log_observer(self) -> LogObserver | None:
        """What writes the log in the chosen form; ``None`` if twistd does, because it is text."""
        twistd: Mapping[str, Any] = self.parent or {}
        path = twistd.get("logfile")
        goes_elsewhere = path not in (None, "-") or twistd.get("syslog")
        form = self["log"] or (log.TEXT if goes_elsewhere else log.default_form())
        return None if form == log.TEXT else log.observer(form, path)


def _check_writable(option: str, path: str) -> None:
    directory = os.path.dirname(path) or "."
    if os.path.isdir(path):
        why = "it is a directory"
    elif not os.path.isdir(directory):
        why = f"there is no directory {os.path.abspath(directory)}"
    elif not os.access(path if os.path.exists(path) else directory, os.W_OK):
        why = "this user may not write there"
    else:
        return
    _exit(f"cannot write {option}={path}: {why}")


def makeService(options: Options) -> NodeProcess:
    """Return the service that twistd runs. twistd finds this function by its name."""
    from twisted.internet import reactor

    options.check_files()
    make_monotonic(reactor)
    assert reactor.seconds is time.monotonic
    reactor.callWhenRunning(gc.freeze)  # full collections need not visit all modules again
    if options.is_daemon:
        later = cast(Any, reactor).callFromThread  # a signal may interrupt a write to the log
        _handle_hangup(lambda: later(_log.info, "SIGHUP is ignored"))
    else:
        reactor.callWhenRunning(_handle_hangup, lambda: signal.raise_signal(signal.SIGTERM))
    observer = options.log_observer()
    return NodeProcess(reactor, options.config, options.pidfile, options.is_daemon, observer)


def _handle_hangup(handle: Callable[[], object]) -> None:
    """Under ``nohup``, the signal stays ignored."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: handle())


def _outlive_rotation_signal() -> None:
    """twistd handles SIGUSR1 only if it writes a log file itself."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)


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


class NodeProcess(MultiService):
    """The service of a process that runs one node and nothing else."""

    def __init__(
        self,
        reactor: Any,
        config: NodeConfig,
        pidfile: str | None,
        is_daemon: bool = False,
        log_observer: LogObserver | None = None,
    ) -> None:
        super().__init__()
        self._log_observer = log_observer
        self._reactor = reactor
        self._pidfile = pidfile
        self._is_daemon = is_daemon
        try:
            Node(reactor, config, on_fatal_error=self._on_fatal_error).setServiceParent(self)
        except ConfigurationError as error:
            _exit(str(error))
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
        with self._ending_at_errors():
            super().privilegedStartService()

    def startService(self) -> None:
        """Start the node. If its data directory cannot be used, end the process.

        Only this user can read the files that the node creates.
        """
        os.umask(0o077)
        allow_more_files()
        _outlive_rotation_signal()
        with self._ending_at_errors():
            super().startService()
        self._starting.close()  # a pipe that stayed open would block whoever reads it

    @contextlib.contextmanager
    def _ending_at_errors(self) -> Iterator[None]:
        try:
            yield
        except KvtwistError as error:
            self._remove_pidfile()
            if self._is_daemon:
                _log.critical("{error}", error=error)
                _complain(str(error))
                self._starting.close()
                raise DidNotStart(EXIT_FAILED) from None
            _exit(str(error))

    def stopService(self) -> Deferred[None]:
        """Stop the node cleanly. From now on, a second signal ends the process at once."""
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, signal.SIG_DFL)
        stopping: Deferred[None] = super().stopService()
        return stopping

    def _on_fatal_error(self, error: KvtwistError) -> None:
        """Stop the reactor, and exit with a status that is not 0. A node that has left its cluster
        has done what it was asked to: its status is 0.

        The reactor cannot set the exit status. So a function that Python calls at exit ends the
        process, after twistd has cleaned up.
        """
        if isinstance(error, HasLeft):
            _log.info("{error}", error=error)
        else:
            _log.critical("{error}", error=error)
            atexit.register(_leave, EXIT_FAILED)
        _complain(str(error))
        if self._reactor.running:
            with contextlib.suppress(ReactorNotRunning):  # the reactor is stopping already
                self._reactor.stop()
        else:
            self._reactor.callWhenRunning(self._reactor.stop)

    def _remove_pidfile(self) -> None:
        """twistd leaves its pid file if the service ends the process while it starts."""
        if self._pidfile is not None:
            with contextlib.suppress(OSError):
                os.unlink(self._pidfile)


def _complain(message: str) -> None:
    """Print one line on the real standard error. twistd may have redirected ``sys.stderr`` to its
    log."""
    stream = sys.__stderr__
    if stream is not None:
        print(f"kvnode: {printable(' '.join(message.split()))}", file=stream, flush=True)


def _exit(message: str, status: int = EXIT_FAILED) -> NoReturn:
    _complain(message)
    raise SystemExit(status)


def _leave(status: int) -> NoReturn:
    for stream in (sys.__stdout__, sys.__stderr__):
        if stream is not None:
            with contextlib.suppress(OSError):
                stream.flush()
    os._exit(status)
