"""Decides which of the clients that share the work under a prefix hears of its changes.

A waiter says: "As of my cursor there is nothing to do. Tell one of us when that may have changed."

1. **A cursor settles the changes up to it.** Nobody else gets them.
2. **Unsettled changes go to the latest waiter**, so the same few clients do all the work.
3. **If nobody settles them within `PATIENCE_SECONDS`, one more gets them, then 2, 4, and so on.**
   So a burst reaches everybody.
4. **Once there is a waiter for each subject, the next rounds take `LONG_PATIENCE_SECONDS`.** So a
   dead waiter strands nothing, and a slow commit does not wake all to collide on one job. Keys that
   are equal up to their last colon are one subject.

The caller tells the `Line` of waiters and changes. After each, and at `Line.due_seconds`, it
answers those that `Line.take_due` returns.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Final, Generic, TypeVar

from kvtwist.core.state.changes import Change, fills_page

PATIENCE_SECONDS: Final = 0.025
LONG_PATIENCE_SECONDS: Final = 0.25

_Waiter = TypeVar("_Waiter")


class Line(Generic[_Waiter]):
    """The waiters of one prefix in one partition. All numbers are revisions.

    :ivar waiters: their cursors, in the order of their arrival.
    :ivar settled: the highest cursor that any has had.
    :ivar reached: up to here, each change is settled or known.
    """

    def __init__(self, cursor: int) -> None:
        self.waiters: dict[_Waiter, int] = {}
        self.settled = self.reached = cursor
        self._unsettled: list[Change] = []
        self._offered = 0  # the last change that the first of the answered waiters has got
        self._answered = 0  # how many have got it
        self._replaced = 1  # how many get it after the next long round
        self._round_seconds = 0.0  # when the last round began

    @property
    def due_seconds(self) -> float:
        """When more waiters get the unsettled changes."""
        if not self._answered:
            return inf
        is_short = self._answered < self._subjects
        return self._round_seconds + (PATIENCE_SECONDS if is_short else LONG_PATIENCE_SECONDS)

    @property
    def _subjects(self) -> int:
        return len({key.rpartition(b":")[0] or key for _, _, key, _ in self._unsettled})

    @property
    def is_full(self) -> bool:
        """Whether the unsettled changes fill an answer."""
        size_bytes = sum(len(key) + len(value or b"") for _, _, key, value in self._unsettled)
        return fills_page(len(self._unsettled), size_bytes)

    def arrive(self, waiter: _Waiter, cursor: int) -> None:
        self.waiters[waiter] = cursor
        if cursor > self.settled:
            self.settled, self.reached = cursor, max(cursor, self.reached)
            self._unsettled = [each for each in self._unsettled if each[0] > cursor]
            if cursor >= self._offered:
                self._answered, self._replaced = 0, 1

    def learn(self, changes: Sequence[Change], reached: int) -> None:
        """:param changes: all from `reached`, or from before it, up to *reached*."""
        self._unsettled += [each for each in changes if each[0] > self.reached]
        self.reached = max(self.reached, reached)

    def take_due(self, now_seconds: float, has_newcomer: bool = False) -> list[_Waiter]:
        """Remove the waiters that get the unsettled changes now.

        :param has_newcomer: the latest waiter has just come, and must not wait behind changes.
        """
        if not self._unsettled:
            return []
        count = int(has_newcomer)
        if not self._answered:
            count, self._offered, self._round_seconds = 1, self._unsettled[-1][0], now_seconds
        elif now_seconds >= self.due_seconds:
            wanted = self._subjects - self._answered
            count = min(self._answered, wanted) if wanted > 0 else self._replaced
            self._replaced *= 1 if wanted > 0 else 2
            self._round_seconds = now_seconds
        self._answered += count
        return [self.waiters.popitem()[0] for _ in range(min(count, len(self.waiters)))]

    def unsettled(self) -> list[Change]:
        """The changes from `settled` to `reached`."""
        return [*self._unsettled]
