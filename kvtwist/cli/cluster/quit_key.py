"""Lets the key ``q`` end a command that redraws the screen."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList, FirstError
from twisted.internet.task import LoopingCall

from kvtwist.cli import keyboard
from kvtwist.cli.exit_codes import EXIT_OK

POLL_SECONDS: Final = 0.1

if sys.platform == "win32":

    async def until_quit(work: Coroutine[Any, Any, int], reactor: Any) -> int:
        return await work

else:

    async def until_quit(work: Coroutine[Any, Any, int], reactor: Any) -> int:
        """Return the exit code of *work*, or 0 when ``q`` is pressed. The process must then end."""
        if not keyboard.has_keyboard():
            return await work

        def poll(unread_bytes: Callable[[], int]) -> None:
            if unread_bytes() and b"q" in os.read(keyboard.STDIN, 64).lower():
                polling.stop()

        with keyboard.single_keys() as unread_bytes:
            polling = LoopingCall(poll, unread_bytes)
            polling.clock = reactor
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
