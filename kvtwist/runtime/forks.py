"""Tells the parts of kvtwist that they run in a forked child.

Python runs its fork hooks only for ``os.fork``. A host that forks in C, as uWSGI does, may run
none. So code calls `notice_fork` before it relies on a thread, a socket or a session.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from os import getpid

_TRUE = (b"true", b"on", b"yes", b"1")
_pid = getpid()
_resets: list[Callable[[], None]] = []
_resetting: dict[int, tuple[threading.RLock, list[Callable[[], None]]]] = {}
"""A lock and the remaining resets, by process id: an inherited lock may be held for ever."""


def after_fork(reset: Callable[[], None]) -> None:
    """Call *reset* in each child: at the fork, or else on the first thread that notices it."""
    notice_fork()
    _resets.append(reset)


def notice_fork() -> None:
    """Run the resets if this process is a new child. Other threads wait for them here."""
    if getpid() != _pid:
        _reset()


def is_unsafe_for_threads() -> bool:
    """Whether this is a uWSGI master that forks without the GIL, which a thread may hold then."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    hooks = uwsgi.opt.get("py-call-uwsgi-fork-hooks", b"")  # text, if it comes from a file
    is_on = hooks is True or (isinstance(hooks, bytes) and hooks.lower() in _TRUE)
    return uwsgi.masterpid() == getpid() and not is_on


def _reset() -> None:
    global _pid
    lock, remaining = _resetting.setdefault(getpid(), (threading.RLock(), [*_resets]))
    with lock:
        # A reset, a finalizer or a signal handler may come back here, and then finds nothing to do.
        resets, remaining[:] = [*remaining], []
        for reset in resets:
            reset()
        if resets or not _resets:
            _pid = getpid()


def _forked() -> None:
    _resetting.clear()  # a child can have the process id of an ancestor
    _reset()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_forked)
