"""What SIGINT (Ctrl-C) and SIGTERM do to ``kvcli``.

They end the process at once, without a message, unless the command has something to finish. In both
cases the process ends *by the signal*. So the shell sees 130 or 143, and ends a loop that runs
``kvcli``. After a normal exit with 130, the loop would continue.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from types import FrameType
from typing import ClassVar, NoReturn

_SIGNALS = (signal.SIGINT, signal.SIGTERM)


def end_at_signals() -> None:
    """Let signals end the process."""
    _handle(end_by)
    _block(False)


class Terminated(BaseException):
    """SIGTERM has arrived, after `raise_at_signals`."""


def raise_at_signals() -> None:
    """Let Ctrl-C raise `KeyboardInterrupt`, and SIGTERM `Terminated`."""
    _handle(signal.default_int_handler, (signal.SIGINT,))
    _handle(_terminate, (signal.SIGTERM,))
    _block(False)


def _terminate(number: int, _: FrameType | None) -> NoReturn:
    raise Terminated


def hold_signals() -> None:
    """Block signals until the next `end_at_signals`."""
    _block(True)


def _block(is_blocked: bool) -> None:
    if sys.platform != "win32" and hasattr(signal, "pthread_sigmask"):
        signal.pthread_sigmask(signal.SIG_BLOCK if is_blocked else signal.SIG_UNBLOCK, _SIGNALS)


def end_by(number: int, _: FrameType | None = None) -> NoReturn:
    """End the process by this signal, as it would end any program."""
    if sys.platform != "win32":  # there it would exit with 3, which means "not done"
        signal.signal(number, signal.SIG_DFL)
        signal.raise_signal(number)
    os._exit(128 + number)  # the first process of a container survives its own signals


def interrupt() -> NoReturn:
    """For an `Interruption` of a command that cleans up after any exception."""
    raise KeyboardInterrupt


class Interruption:
    """Handles the first signal while a command has something to finish. Later signals are ignored.

    :param finish: called at the first signal.

    :ivar number: of the signal; 0 if there was none.
    :cvar latest: the one that handles the signals of this process.
    """

    latest: ClassVar[Interruption | None] = None

    def __init__(self, finish: Callable[[], object]) -> None:
        self.number = 0
        self._finish = finish
        Interruption.latest = self
        _handle(self._interrupt)

    def _interrupt(self, number: int, _: FrameType | None) -> None:
        for each in _SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        self.number = number
        self._finish()


def is_interrupted() -> bool:
    """For a command that repeats failed requests: closing its client does not end it."""
    return bool(Interruption.latest and Interruption.latest.number)


def pass_on(
    send: Callable[[int], object],
    at_ctrl_c: Callable[[], object] = lambda: None,
    at_stop: Callable[[], object] = lambda: None,
) -> None:
    """Call *send* with the number of each signal, for another process that this one has started.

    Both get the Ctrl-C of their terminal, so *at_ctrl_c* is called for it instead.

    :param at_stop: also called at SIGINT and SIGTERM. SIGHUP only tells a server to reload.
    """

    def handle(number: int, _: FrameType | None) -> None:
        if number in _SIGNALS:
            at_stop()
        if number != signal.SIGINT or not _is_in_foreground():
            send(number)
        else:
            at_ctrl_c()

    _handle(handle)
    if sys.platform != "win32":
        _handle(handle, (signal.SIGHUP,))


def _is_in_foreground() -> bool:
    """Whether Ctrl-C on a terminal reaches this process."""
    if sys.platform != "win32":
        with suppress(OSError), open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    return False


def _handle(
    handler: Callable[[int, FrameType | None], object], numbers: Iterable[int] = _SIGNALS
) -> None:
    for number in numbers:
        if signal.getsignal(number) is not signal.SIG_IGN:  # ignored in background jobs of scripts
            signal.signal(number, handler)
