"""Sets signal handlers for the time of a block, and keeps them from forked children."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, suppress
from typing import Any, Final

from kvtwist.runtime.forks import after_fork

STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)

_replaced: list[tuple[int, Any]] = []
"""The handlers that the open blocks have replaced, those of the innermost last."""


@contextmanager
def handling_signals(
    handle: Callable[..., None], numbers: Iterable[int] = STOP_SIGNALS
) -> Generator[None]:
    """On the main thread, call *handle* at each of these signals that is not ignored."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    outer = len(_replaced)
    try:
        for number in numbers:
            if signal.getsignal(number) not in (None, signal.SIG_IGN):
                _replaced.append((number, signal.signal(number, handle)))
        yield
    finally:
        _restore_handlers(outer)


def unhandled_hangup() -> list[signal.Signals]:
    """Return SIGHUP in a list, unless the program handles or ignores it, or the system lacks it."""
    number = getattr(signal, "SIGHUP", None)
    return [number] if number and signal.getsignal(number) is signal.SIG_DFL else []


def _restore_handlers(kept: int) -> None:
    while len(_replaced) > kept:
        signal.signal(*_replaced.pop())


def _forked() -> None:
    """Give a handler's child the program's signal handlers, so that `terminate` ends it."""
    with suppress(ValueError):  # after a fork in C, this may not count as the main thread
        _restore_handlers(0)


after_fork(_forked)

if sys.platform != "win32":
    _forking = threading.local()

    def _hold_signals() -> None:
        """A child must not get one before it has the program's handlers."""
        numbers = dict(_replaced)
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, numbers) if numbers else None

    def _release_signals() -> None:
        if getattr(_forking, "mask", None) is not None:  # uWSGI may run only the child's hook
            signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)

    os.register_at_fork(
        before=_hold_signals,
        after_in_parent=_release_signals,
        after_in_child=_release_signals,  # after `_forked`, whose hook is older
    )
