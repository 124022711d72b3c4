"""A process that ends a command with all its descendants, for ``kvcli lock`` and the process pool.

::

    kvcli --orders--> guard --starts--> COMMAND --> its children ...
          <--report--

``kvcli`` can be killed or frozen, so the guard keeps the lease's deadline itself. The job stays in
the process group of ``kvcli``, so terminals and pipelines treat it as they would without a lock.
The guard moves to a session of its own, where no signal to that group reaches it. On Linux it is a
subreaper, so every process of the job stays its descendant.

An order is a line: ``lease TERM_AT KILL_AT``, ``signal NUMBER`` or ``interrupted``. The end of the
pipe means that the lock is lost. The report is a JSON object, written when the job has ended.

The lease of a ``kvcli register`` job is infinite, so it is ended only if ``kvcli`` dies.

The process pool sends only `slot_order`. Its child has no lease, and a session of its own.

This file is run by its path, and imports only the standard library, so that it starts fast.
"""

from __future__ import annotations

import ctypes
import errno
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any, Final

GRACE_SECONDS: Final = 5.0
"""From SIGTERM to SIGKILL, if the lease lasts that long."""
_POLL_SECONDS: Final = 0.2
"""Timeouts stand still while the machine sleeps, and the lease does not."""
_SLOT_POLL_SECONDS: Final = 2.0
"""A child of the pool has no lease. Outside of Linux, each look runs ``ps``."""
_KILL_POLL_SECONDS: Final = 0.01
_IS_LINUX: Final = sys.platform == "linux"
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_CHILD_SUBREAPER: Final = 36


def seconds() -> float:
    """A clock that all processes share, and that goes on while the machine sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def launch(orders: int, report: int, *command: str, **options: Any) -> subprocess.Popen[bytes]:
    """Start a guard that inherits these two pipes. *options* are those of `subprocess.Popen`."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    arguments = (str(orders), str(report), json.dumps([*mask]), *command)
    try:
        return subprocess.Popen((sys.executable, "-I", "-S", __file__, *arguments), **options)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def slot_order(command: Sequence[str], grace_seconds: float) -> bytes:
    """Return the order to run a child of the pool, which must be in the pipe before `launch`.

    The command is not among the guard's arguments, so that ``pkill -f`` spares the guard.
    """
    return f"slot {grace_seconds} {json.dumps(command).encode().hex()}\n".encode()


def adopt_orphans(is_on: bool) -> None:
    """Become the parent of each descendant whose own parent ends. Only Linux can."""
    _prctl(_PR_SET_CHILD_SUBREAPER, is_on)


def _prctl(option: int, value: int) -> None:
    if _IS_LINUX:
        ctypes.CDLL(None).prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0)))


class Family:
    """The descendants of this process, or of *ancestor*, which only that one can reap.

    :ivar statuses: of the children that have ended, as in `subprocess`.
    """

    def __init__(self, ancestor: int = 0) -> None:
        self._ancestor = ancestor
        self.statuses: dict[int, int] = {}
        self._known: set[int] = set()

    def members(self) -> set[int]:
        """Without a subreaper, an orphan is found only if an earlier call has seen it."""
        parents = _parents_from_proc() if _IS_LINUX else _parents_from_ps()
        children = defaultdict(list)
        for pid, parent in parents.items():
            children[parent].append(pid)
        found: set[int] = set()
        todo = [*children[self._ancestor or os.getpid()], *self._known.intersection(parents)]
        while todo:
            if (pid := todo.pop()) not in found:
                found.add(pid)
                todo += children[pid]
        self._known = set() if _IS_LINUX else found
        return found

    def reap(self) -> bool:
        """Collect the children that have ended. Returns whether any member is left."""
        try:
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                self.statuses[ended[0]] = os.waitstatus_to_exitcode(ended[1])
        except ChildProcessError:
            return not _IS_LINUX and bool(self.members())
        if not _IS_LINUX:
            self.members()
        return True

    def send(self, number: int) -> None:
        for pid in sorted(self.members()):
            _send(pid, number)

    def kill(self) -> None:
        """Return only when all have ended, also those that were forked meanwhile."""
        slow_at = seconds() + GRACE_SECONDS
        while self.reap():
            self.send(signal.SIGKILL)
            time.sleep(_KILL_POLL_SECONDS if seconds() < slow_at else _POLL_SECONDS)


def kill_unguarded(session: int, mark: str) -> bool:
    """Send SIGKILL to the processes of a dead guard. Returns whether one still ran.

    They are in *session*, or have inherited *mark* in their environment.
    Zombies do not count, because a container may have nobody who reaps them.
    """
    is_running = False
    _send(-session, signal.SIGKILL)  # no fork escapes a signal to its group
    for pid in _parents_from_proc() if _IS_LINUX else _parents_from_ps():
        with suppress(OSError, IndexError):  # it has just ended
            if (
                os.getsid(pid) == session
                or mark.encode() in Path(f"/proc/{pid}/environ").read_bytes()
            ):
                is_running |= not _IS_LINUX or _stat(pid)[0] != b"Z"
                _send(pid, signal.SIGKILL)
    return is_running


def _send(pid: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)


def _parents_from_proc() -> dict[int, int]:
    parents = {}
    for path in Path("/proc").iterdir():
        if path.name.isdigit():
            with suppress(OSError, IndexError):  # it has just ended
                parents[int(path.name)] = int(_stat(int(path.name))[1])
    return parents


def _stat(pid: int) -> list[bytes]:
    """The fields after the name of a process: its state, its parent, and so on."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def _parents_from_ps() -> dict[int, int]:
    with subprocess.Popen(("ps", "-A", "-o", "pid=", "-o", "ppid="), stdout=subprocess.PIPE) as ps:
        rows = [line.split() for line in ps.communicate()[0].splitlines()]
    return {int(pid): int(parent) for pid, parent in rows if int(pid) != ps.pid}


def _start(command: Sequence[str], prepare: Callable[[], None]) -> subprocess.Popen[bytes]:
    """Start *command* with the inherited file descriptors. As with ``execvp``, the shell runs a
    script that has no ``#!`` line."""
    try:
        return subprocess.Popen(command, preexec_fn=prepare, close_fds=False)
    except OSError as error:
        if error.errno != errno.ENOEXEC or (path := shutil.which(command[0])) is None:
            raise
        with open(path, "rb") as file:
            if b"\0" in file.readline(256):  # a program for another machine
                raise
    script = ("/bin/sh", "--", path, *command[1:])
    return subprocess.Popen(script, preexec_fn=prepare, close_fds=False)


class _Guard:
    """Watches one job.

    :param orders: the pipe from ``kvcli``.
    """

    def __init__(self, orders: int) -> None:
        self._pipes = [os.dup(orders)]  # a low number, which `select` accepts
        self._slot_command: list[str] = []
        self._grace_seconds = GRACE_SECONDS
        self._unread = b""
        self._family = Family()
        self._session = os.getsid(0)
        self._command = 0
        self._signals: list[int] = []
        self._term_at = self._kill_at = inf
        self._grace_end = inf
        self._is_lost = False
        self._is_interrupted = False

    def run(self, command: Sequence[str], mask: Iterable[int]) -> dict[str, object]:
        """Run the job to its end, and return the report.

        :param mask: the signals that are blocked for the command.
        """
        woken, wake = os.pipe()
        os.set_blocking(wake, False)
        signal.set_wakeup_fd(wake, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, (signal.SIGCHLD,))
        adopt_orphans(True)
        self._wait(woken, 0)
        if self._is_lost:
            return {"is_lost": True}

        def prepare() -> None:
            _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
            if self._slot_command:
                os.setsid()  # Ctrl-C must reach only the worker
            signal.signal(signal.SIGINT, on_ctrl_c)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

        is_ignored = signal.getsignal(signal.SIGINT) is signal.SIG_IGN
        on_ctrl_c = signal.SIG_IGN if is_ignored else signal.SIG_DFL
        try:
            process = _start(self._slot_command or command, prepare)
        except OSError as error:
            return {"error": error.strerror}
        os.setsid()
        self._command = process.pid
        if signal.SIGINT in signal.sigpending():  # Ctrl-C came before the command could get it
            self._signals.append(signal.SIGINT)
        try:
            self._watch(woken)
        except BaseException:
            self._family.kill()
            raise
        process.returncode = self._family.statuses[self._command]
        return {"status": process.returncode, "is_lost": self._is_lost}

    def _watch(self, woken: int) -> None:
        family = self._family
        while family.reap():
            status, now = family.statuses.get(self._command), seconds()
            while status is None and self._signals:
                _send(self._command, self._signals.pop(0))
            if now >= min(self._kill_at, self._grace_end):
                family.kill()
                return
            if self._is_lost or (status is not None and (status < 0 or self._is_interrupted)):
                if self._grace_end == inf:
                    self._grace_end = now + self._grace_seconds
                    family.send(signal.SIGTERM)
            elif status is not None and self._has_only_daemons():
                return
            next_at = min(self._kill_at, self._grace_end, inf if self._is_lost else self._term_at)
            poll_seconds = _SLOT_POLL_SECONDS if self._slot_command else _POLL_SECONDS
            self._wait(woken, min(poll_seconds, max(0.0, next_at - seconds())))

    def _has_only_daemons(self) -> bool:
        """A command that ends by itself may leave processes in other sessions, as ``ssh`` does."""
        try:
            sessions = {os.getsid(pid) for pid in self._family.members()}
        except OSError:
            return False
        return bool(sessions) and self._session not in sessions

    def _wait(self, woken: int, timeout_seconds: float) -> None:
        """Wait until a child ends or orders come, and obey them."""
        for pipe in select.select([woken, *self._pipes], [], [], timeout_seconds)[0]:
            data = os.read(pipe, 1 << 16)
            if pipe == woken:
                continue
            if not data:
                self._pipes, self._is_lost = [], True
            *lines, self._unread = (self._unread + data).split(b"\n")
            for line in lines:
                self._obey(*line.decode().split())
        self._is_lost = self._is_lost or seconds() >= self._term_at

    def _obey(self, order: str, *arguments: str) -> None:
        if order == "lease":
            term_at, kill_at = map(float, arguments)
            if self._is_lost or term_at <= seconds():
                kill_at = min(kill_at, self._kill_at)  # late news of a loss must not delay the kill
            self._term_at, self._kill_at = term_at, kill_at
        elif order == "slot":
            self._grace_seconds = float(arguments[0])
            self._slot_command = json.loads(bytes.fromhex(arguments[1]))
            self._is_interrupted = True  # nothing outlives the child, however it ends
        else:
            self._is_interrupted = True
            self._signals += map(int, arguments)


def main(orders: str, report: str, mask: str, *command: str) -> None:
    """`launch` starts this process with all signals blocked, and they stay so."""
    for pipe in (orders, report):
        os.set_inheritable(int(pipe), False)
    result = _Guard(int(orders)).run(command, json.loads(mask))
    with suppress(BrokenPipeError):
        os.write(int(report), json.dumps(result).encode())


if __name__ == "__main__":
    main(*sys.argv[1:])
