"""The long polls of one connection. There may be many thousands, so nothing here looks at all."""

from __future__ import annotations

from itertools import islice
from typing import Any, Final

from twisted.internet.defer import Deferred

ENDED_PER_TICK_MAX: Final = 50
"""So many overdue polls end at one tick, and the others at the next ticks. More at once would delay
the node's heartbeats, and the peer's other requests, because the peer asks again for each."""


class ParkedRequests:
    """Their answers, which fire when they are cancelled. `remove` must follow then."""

    def __init__(self) -> None:
        self._all: dict[Deferred[Any], tuple[bytes | None, int]] = {}
        self._by_tag: dict[bytes | None, Deferred[Any]] = {}
        self._by_second: dict[int, dict[Deferred[Any], float]] = {}  # of their deadlines
        self.count = 0

    def add(self, answer: Deferred[Any], tag: bytes | None, deadline: float) -> None:
        second = int(deadline)
        self._all[answer] = tag, second
        self._by_tag[tag] = answer
        self._by_second.setdefault(second, {})[answer] = deadline
        self.count += 1

    def remove(self, answer: Deferred[Any]) -> bool:
        """Returns whether it was parked."""
        if answer not in self._all:
            return False
        tag, second = self._all.pop(answer)
        self._by_tag.pop(tag, None)
        del self._by_second[second][answer]
        if not self._by_second[second]:
            del self._by_second[second]
        self.count -= 1
        return True

    def end(self, tag: bytes) -> None:
        if (answer := self._by_tag.get(tag)) is not None:
            answer.cancel()

    def end_all(self) -> None:
        for answer in tuple(self._all):
            answer.cancel()

    def end_overdue(self, now: float) -> None:
        """End `ENDED_PER_TICK_MAX` of them at most."""
        overdue = (
            answer
            for second in sorted(each for each in self._by_second if each <= now)
            for answer, deadline in self._by_second[second].items()
            if deadline <= now
        )
        for answer in [*islice(overdue, ENDED_PER_TICK_MAX)]:
            answer.cancel()
