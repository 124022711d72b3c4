"""When the partitions shared one log.

Each partition gets the events of a shared log, so the events do not show whether there was one
election or many.
"""

from __future__ import annotations

from bisect import insort
from typing import Final, NamedTuple

CHANGES_MAX: Final = 256
LATE_SECONDS: Final = 0.25
"""A node reports a switch with its next tick. An election in the new layout can be faster."""


class _Change(NamedTuple):
    at_seconds: float
    was_shared: bool
    is_shared: bool


class Layouts:
    """The layout at each time. Without any news, each partition has its own log."""

    def __init__(self) -> None:
        self._changes: list[_Change] = []

    def switched(self, at_seconds: float, is_shared: bool) -> None:
        """A node has reported a switch."""
        self._add(_Change(at_seconds - LATE_SECONDS, not is_shared, is_shared))

    def see(self, at_seconds: float, is_shared: bool) -> bool:
        """The cluster's map has this layout. Returns whether that is news."""
        is_news = is_shared != self.is_shared_at(at_seconds)
        if is_news:
            self._add(_Change(at_seconds, is_shared, is_shared))
        return is_news

    def is_shared_at(self, at_seconds: float) -> bool:
        for change in reversed(self._changes):
            if change.at_seconds <= at_seconds:
                return change.is_shared
        return bool(self._changes) and self._changes[0].was_shared

    def _add(self, change: _Change) -> None:
        insort(self._changes, change)
        del self._changes[:-CHANGES_MAX]
