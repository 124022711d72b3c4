"""Lets the key ``q`` end a command that redraws the screen."""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Coroutine, Generator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList, FirstError
from twisted.internet.task import LoopingCall

from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.signals import end_by

POLL_SECONDS: Final = 0.1
_STDIN: Final = 0

if sys.platform == "win32":

    async def until_quit(work: Coroutine[Any, Any, int], reactor: Any) -> int:
        return await work

else:
    import termios
    import tty

    async def until_quit(work: Coroutine[Any, Any, int], reactor: Any) -> int:
        """Return the exit code of *work*, or 0 when ``q`` is pressed. The process must then end."""
        if not _has_keyboard():
            return await work

        def poll() -> None:
            if not _has_keyboard():
                return
            if termios.tcgetattr(_STDIN)[tty.LFLAG] & termios.ICANON:  # also after Ctrl-Z and fg
                tty.setcbreak(_STDIN, termios.TCSANOW)
            if select.select([_STDIN], [], [], 0)[0] and b"q" in os.read(_STDIN, 64).lower():
                polling.stop()

        polling = LoopingCall(poll)
        polling.clock = reactor
        with _terminal_restored():
            pressed = polling.start(POLL_SECONDS).addCallback(lambda _: EXIT_OK)
            first: Deferred[Any] = DeferredList(
                [pressed, Deferred.fromCoroutine(work)],
                fireOnOneCallback=True,
                fireOnOneErrback=True,
                consumeErrors=True,
            )
            try:
                return int((await first)[0])
            except FirstError as error:
                error.subFailure.raiseException()
            finally:
                if polling.running:
                    polling.stop()

    def _has_keyboard() -> bool:
        """A background job would be stopped if it touched the terminal."""
        try:
            return os.tcgetpgrp(_STDIN) == os.getpgrp()
        except OSError:
            return False

    @contextmanager
    def _terminal_restored() -> Generator[None]:
        """Restore the terminal's mode at the end, also if a signal ends the process."""
        mode = termios.tcgetattr(_STDIN)

        def restore() -> None:
            if _has_keyboard():
                with suppress(termios.error):
                    termios.tcsetattr(_STDIN, termios.TCSANOW, mode)

        def end(number: int, _: FrameType | None) -> None:
            restore()
            end_by(number)

        with ExitStack() as stack:
            for number in (signal.SIGINT, signal.SIGTERM):
                if signal.getsignal(number) is end_by:
                    stack.callback(signal.signal, number, signal.signal(number, end))
            stack.callback(restore)
            yield
