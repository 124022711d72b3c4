"""Tells the program when functions that read versions make its updates slow."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Final

from kvtwist.core.text import quoted
from kvtwist.errors import Unavailable
from kvtwist.runtime.group_commit import PATIENCE_PART, Call

KEYS_MAX: Final = 4096
ADVICE: Final = (
    "commit one at a time, because a function reads record.version, or unpacks, compares, copies "
    "or prints its record. Use only record.value and record.ttl_seconds, or make fewer calls at "
    "once"
)


class SerialCommits:
    """The keys on which a function has lately ended a batch by reading a pending version.

    :param warn: gets a subject and news, at most once.
    """

    def __init__(self, seconds: Callable[[], float], warn: Callable[[str, str], None]) -> None:
        self._seconds = seconds
        self._warn = warn
        self._has_warned = False
        self._noted_at: dict[bytes, float] = {}

    def note(self, call: Call, keys: Sequence[bytes]) -> None:
        """*call* must wait for the commit of *keys*. Warns if it has waited long already."""
        now = self._seconds()
        if len(self._noted_at) > KEYS_MAX:
            self._noted_at.clear()
        self._noted_at |= dict.fromkeys(keys, now)
        if not self._has_warned and now - call.began > PATIENCE_PART * call.timeout_seconds:
            self._has_warned = True
            self._warn(f"the updates of {quoted(keys[0])}", f"may time out. They {ADVICE}")

    def error_of(self, call: Call) -> Unavailable | None:
        """For a *call* whose time is up. ``None`` if no such commits are under way on its keys."""
        since = self._seconds() - PATIENCE_PART * call.timeout_seconds
        if keys := [key for key in call.all_keys if self._noted_at.get(key, -inf) >= since]:
            return Unavailable(
                f"nothing was changed: the update was not sent within {call.timeout_seconds:g} s. "
                f"The updates of {quoted(min(keys))} {ADVICE}, or raise timeout_seconds"
            )
        return None
