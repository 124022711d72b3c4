"""Virtual time: the order of all events.

Time is a whole number of *moments*. A replica with a correct clock has one tick every `TICK`
moments. If two events have the same time, the one that was planned first comes first. So the order
never depends on addresses, hashes or sets.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any

TICK = 1000
"""Moments in a tick."""


class Schedule:
    """The planned events.

    :ivar now: the present time in moments.
    :ivar done: the number of past events.
    """

    __slots__ = ("_planned", "_plans", "done", "now")

    def __init__(self) -> None:
        self.now = 0
        self.done = 0
        self._plans = 0
        self._planned: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []

    def after(self, moments: int, action: Callable[..., None], *arguments: Any) -> None:
        """Call *action* after *moments*."""
        self._plans += 1
        heappush(self._planned, (self.now + moments, self._plans, action, arguments))

    def run_until(self, moment: int) -> None:
        """Run all events up to *moment*."""
        planned = self._planned
        while planned and planned[0][0] <= moment:
            self.now, _, action, arguments = heappop(planned)
            self.done += 1
            action(*arguments)
        self.now = moment
