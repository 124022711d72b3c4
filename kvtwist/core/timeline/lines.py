"""The timeline for a log or a terminal, where a printed line cannot change."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvtwist.core.events import Event
from kvtwist.core.timeline.episodes import EPISODES_MAX, PAUSE_SECONDS, TimelineItem
from kvtwist.core.timeline.timeline import EventTimeline

URGENT_SECONDS: Final = 0.5
"""A warning is given after so long, even if it can still change."""


class TimelineLines:
    """Gives each item once it no longer changes. A warning does not wait for that: it comes after a
    moment, and again if it has changed.

    :param members, with_keys: see `EventTimeline`.
    """

    def __init__(self, members: Iterable[str] = (), with_keys: bool = False) -> None:
        self._timeline = EventTimeline(members, with_keys)
        self._waiting: dict[int, tuple[float, TimelineItem]] = {}
        self._given: dict[int, str] = {}

    def add(self, event: Event) -> None:
        """Add an event, in the order of their times."""
        self._timeline.add(event)

    def take(self, now_seconds: float, is_end: bool = False) -> list[TimelineItem]:
        """The items to print now, by their times.

        :param is_end: do not wait for changes.
        """
        for item in self._timeline.take(now_seconds):
            due_seconds = now_seconds + PAUSE_SECONDS
            if item.level in ("warn", "bad") and item.id not in self._given:
                earlier_due, _ = self._waiting.get(item.id, (due_seconds, item))
                due_seconds = min(earlier_due, now_seconds + URGENT_SECONDS)
            self._waiting[item.id] = due_seconds, item
        due = [item for due, item in self._waiting.values() if is_end or due <= now_seconds]
        items = [item for item in due if item.text and item.text != self._given.get(item.id)]
        for item in due:
            del self._waiting[item.id]
            self._given[item.id] = item.text
        for id in sorted(self._given)[: -2 * EPISODES_MAX]:  # routine ones, and others
            del self._given[id]
        return sorted(items, key=lambda item: (item.at_seconds, item.id))
