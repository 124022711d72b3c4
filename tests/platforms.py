"""Makes this Python look like that of another platform, as far as kvtwist can tell.

The standard library and Twisted are imported first: they must go on working with Linux.
"""

from __future__ import annotations

import asyncio
import ctypes
import importlib
import os
import select
import signal
import sys
import time
from typing import Any

_IMPORTED_FIRST = (
    "click click.shell_completion cryptography.x509 pytest ssl subprocess tempfile uuid "
    "twisted.application.service twisted.internet.asyncioreactor twisted.internet.endpoints "
    "twisted.internet.selectreactor twisted.protocols.amp twisted.scripts.twistd twisted.web.server"
)
_NOT_ON_WINDOWS = {
    os: "fork register_at_fork fchmod fdatasync geteuid getuid getpgrp getsid setsid killpg "
    "statvfs tcgetpgrp set_blocking O_NOFOLLOW WNOHANG",
    signal: "pthread_sigmask sigpending SIG_BLOCK SIG_UNBLOCK SIG_SETMASK SIGHUP SIGKILL SIGSTOP "
    "SIGCONT SIGPIPE",
    select: "poll epoll POLLERR POLLHUP",
    time: "clock_gettime CLOCK_BOOTTIME CLOCK_MONOTONIC",
}


class ProactorLikeLoop(asyncio.SelectorEventLoop):
    """Lacks the methods that the default event loop of Windows lacks."""

    add_reader: Any = asyncio.AbstractEventLoop.add_reader
    add_writer: Any = asyncio.AbstractEventLoop.add_writer
    remove_reader: Any = asyncio.AbstractEventLoop.remove_reader
    remove_writer: Any = asyncio.AbstractEventLoop.remove_writer


def _become(platform: str) -> None:
    for name in _IMPORTED_FIRST.split():
        importlib.import_module(name)
    vars(sys)["platform"] = platform


def become_macos() -> None:
    """Each ``F_FULLFSYNC`` appends the name of its file to the file ``flushed``."""
    import fcntl

    _become("darwin")
    del vars(os)["fdatasync"], vars(time)["CLOCK_BOOTTIME"]
    real = fcntl.fcntl

    def control(descriptor, command, *arguments):
        if command != "full":
            return real(descriptor, command, *arguments)
        with open("flushed", "a") as file:
            print(os.readlink(f"/proc/self/fd/{descriptor}"), file=file)
        return 0

    vars(fcntl).update(fcntl=control, F_FULLFSYNC="full")


def become_windows() -> None:
    import selectors

    from twisted.internet import selectreactor

    selectreactor.install()
    asyncio.set_event_loop(None)  # or its first call would import a module of Windows
    _become("win32")
    for module, names in _NOT_ON_WINDOWS.items():
        for name in names.split():
            delattr(module, name)
    modules: dict[str, Any] = sys.modules
    for name in ("fcntl", "grp", "pwd", "readline", "resource", "rocksdict", "termios"):
        modules[name] = None
    vars(ctypes)["CDLL"] = None  # CDLL(None) is a TypeError there
    vars(selectors)["DefaultSelector"] = selectors.SelectSelector
    vars(asyncio)["ProactorEventLoop"] = ProactorLikeLoop
    vars(asyncio.events)["new_event_loop"] = ProactorLikeLoop
    vars(os)["name"] = _WindowsName("posix")


class _WindowsName(str):
    """``os.name`` for click, which expands arguments where it is "nt". pathlib must not notice."""

    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        is_click = sys._getframe(1).f_globals["__name__"] == "click.core"
        return other == ("nt" if is_click else "posix")
