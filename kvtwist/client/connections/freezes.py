"""Notices that this process was frozen, suspended, or restored from a memory snapshot."""

from __future__ import annotations

import sys
import time
from typing import Any, Final

from twisted.internet.interfaces import IReactorCore

FREEZE_SECONDS_MIN: Final = 5.0
"""A longer gap between two counts is a freeze. With a lower threshold, a busy event loop counts
too, and costs new sessions. With a higher threshold, more restored snapshots go unnoticed."""


class Freezes:
    """Counts the gaps between calls of `count`, which a connected client makes every second.

    It reads the wall clock, which may be the only one that a restored machine corrects.
    A step of that clock counts as a freeze.
    """

    def __init__(self, reactor: Any) -> None:
        self.wall_seconds = _unix_seconds if IReactorCore.providedBy(reactor) else reactor.seconds
        self._ran_at = self.wall_seconds()
        self._count = 0

    def count(self) -> int:
        """Return the number of freezes so far, including one that has just ended."""
        before, self._ran_at = self._ran_at, self.wall_seconds()
        if abs(self._ran_at - before) > FREEZE_SECONDS_MIN:
            self._count += 1
        return self._count


def _unix_seconds() -> float:
    """Return the Unix time without ``time.time``, which the tests of applications replace."""
    if sys.platform == "win32":
        seconds = time.time_ns() / 1e9
    else:
        seconds = time.clock_gettime(time.CLOCK_REALTIME)
    return seconds
