"""The countdown of a question that goes ahead if nobody is at the terminal.

Input from before the question is no answer. It may be the next lines of a script, so it stays
unread unless a key follows.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from typing import Final

from kvtwist.cli import keyboard

SECONDS: Final = 10
POLLS_PER_SECOND: Final = 20
CTRL_D: Final = b"\x04"

_TEXT: Final = "\rThis GOES AHEAD in {:2} s. Any key stops the countdown. "
_ERASE: Final = f"\r{' ' * len(_TEXT)}\r"


def keys_within_countdown(prompt: str, show: Callable[[str], None]) -> bytes | None:
    """Show *prompt* and a countdown. Return what is typed, or ``None`` if no key is pressed.

    The result ends with a newline or `CTRL_D`, unless it cannot become an answer.
    """
    if sys.platform != "win32":
        with keyboard.single_keys(can_suspend=False) as unread_bytes:
            earlier = unread_bytes()
            show(f"{prompt}\n")
            # Polls are counted, so that time in which the process is stopped is not.
            for polls_left in range(SECONDS * POLLS_PER_SECOND, 0, -1):
                if polls_left % POLLS_PER_SECOND == 0:
                    show(_TEXT.format(polls_left // POLLS_PER_SECOND))
                time.sleep(1 / POLLS_PER_SECOND)
                if unread_bytes() > earlier:
                    os.read(keyboard.STDIN, earlier)
                    show(_ERASE)
                    return _typed(unread_bytes, show)
            show(_ERASE)
    return None


def _typed(unread_bytes: Callable[[], int], show: Callable[[str], None]) -> bytes:
    """The terminal cannot edit these keys, so any wrong one, such as backspace, discards them."""
    typed = b""
    while not typed.endswith((b"\n", CTRL_D)):
        if not unread_bytes():
            if not (b"yes".startswith(typed.lower()) or b"no".startswith(typed.lower())):
                break
            show(f"\rYour answer: {typed.decode()}")
        try:
            typed += os.read(keyboard.STDIN, 1).replace(b"\r", b"\n") or CTRL_D
        except OSError:  # the terminal is gone
            typed += CTRL_D
    show(_ERASE)
    return typed
