"""The events of a run, for people to read, and to compare two runs.

An event has numbers and short words, and a value that is only shown. The digest of a run is made
from the numbers and words.
"""

from __future__ import annotations

import marshal
from hashlib import blake2b
from typing import NamedTuple, TypeAlias

from tests.simulation.raft.schedule import TICK, Schedule


class Event(NamedTuple):
    """One event.

    :ivar replica: the replica that it concerns; 0 if there is none.
    :ivar shown: a value with a readable `str`. It is not part of the digest.
    """

    moment: int
    kind: str
    replica: int
    first: int
    second: int
    shown: object

    def __str__(self) -> str:
        who = f"#{self.replica}" if self.replica else ""
        return f"{self.moment / TICK:9.3f} {who:>4} {self.kind:<12} {_readable(self)}"


Row: TypeAlias = tuple[int, str, int, int, int, object]
"""An `Event` as a plain tuple, because there are thousands in each run."""


class Trace:
    """The events of a run, in their order."""

    __slots__ = ("_schedule", "events")

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self.events: list[Row] = []

    def add(
        self, kind: str, replica: int, first: int = 0, second: int = 0, shown: object = None
    ) -> None:
        self.events.append((self._schedule.now, kind, replica, first, second, shown))

    def digest(self) -> str:
        """Equal for two runs with the same events."""
        rows = [event[:5] for event in self.events]
        # In version 0, equal values have equal bytes, even if they share objects.
        return blake2b(marshal.dumps(rows, 0), digest_size=16).hexdigest()

    def last(self, events: int) -> str:
        """The last *events* events, one line for each."""
        return "\n".join(str(Event(*row)) for row in self.events[-events:])


def _readable(event: Event) -> str:
    shown = event.shown
    if shown is None:
        return f"{event.first} {event.second}"
    text = str(shown)
    return text if len(text) <= 400 else text[:397] + "..."
