"""Reads single keys from the terminal on standard input, and restores its mode afterwards."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any, Final

from kvtwist.cli.signals import end_by

STDIN: Final = 0


def has_keyboard() -> bool:
    """Return whether this process is in the foreground of the terminal on its standard input.

    A background job would be stopped if it read from the terminal, or changed its mode.
    """
    if sys.platform != "win32":
        with suppress(OSError):
            return os.tcgetpgrp(STDIN) == os.getpgrp()
    return False


if sys.platform != "win32":
    import fcntl
    import termios
    import tty

    @contextmanager
    def single_keys() -> Generator[Callable[[], int]]:
        """Yield a function that counts the unread bytes, without waiting for the end of a line.

        That function turns off line editing and echo whenever it finds them on, as after ``fg``.
        They are restored at the end, also if a signal ends the process. If another program has
        turned them off, restoring them is left to that program.
        """
        original: list[Any] = []

        def unread_bytes() -> int:
            with suppress(OSError, termios.error):  # the terminal is gone
                if has_keyboard():
                    if (mode := termios.tcgetattr(STDIN))[tty.LFLAG] & termios.ICANON:
                        original[:] = mode
                        termios.tcsetattr(STDIN, termios.TCSANOW, _unbuffered(mode))
                    count = fcntl.ioctl(STDIN, termios.FIONREAD, bytes(4))
                    return int.from_bytes(count, sys.byteorder)
            return 0

        def restore() -> None:
            if original and has_keyboard():
                with suppress(termios.error):
                    termios.tcsetattr(STDIN, termios.TCSANOW, original)

        def end(number: int, _: FrameType | None) -> None:
            restore()
            end_by(number)

        with ExitStack() as stack:
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGHUP):
                if signal.getsignal(number) in (end_by, signal.SIG_DFL):
                    stack.callback(signal.signal, number, signal.signal(number, end))
            stack.callback(restore)
            yield unread_bytes

    def _unbuffered(mode: list[Any]) -> list[Any]:
        changed = [*mode]
        changed[tty.LFLAG] &= ~(termios.ICANON | termios.ECHO)
        special = changed[tty.CC] = [*mode[tty.CC]]
        special[termios.VMIN], special[termios.VTIME] = 1, 0
        return changed
