"""Notices that this process was frozen, suspended, or restored from a memory snapshot."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

FREEZE_SECONDS_MIN: Final = 5.0
"""A shorter gap may be a busy event loop."""


class Freezes:
    """Counts the gaps between calls of `count`, which a connected client makes every second.

    :param wall_seconds: the wall clock, which may be the only one that a restored machine corrects.
        A step of that clock counts as a freeze.
    """

    def __init__(self, wall_seconds: Callable[[], float]) -> None:
        self._wall_seconds = wall_seconds
        self._ran_at = wall_seconds()
        self._count = 0

    def count(self) -> int:
        """Return the number of freezes so far, including one that has just ended."""
        before, self._ran_at = self._ran_at, self._wall_seconds()
        if abs(self._ran_at - before) > FREEZE_SECONDS_MIN:
            self._count += 1
        return self._count
