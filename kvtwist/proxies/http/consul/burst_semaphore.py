"""A semaphore for bursts. The newest and the oldest waiter alternate, so a burst neither delays a
latecomer nor starves anybody."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Hashable
from typing import Final

from twisted.internet.defer import Deferred, succeed

from kvtwist.runtime.drain import Drain

LAST_EVERY: Final = 7
"""Waiters with ``is_last`` get one of so many turns. The number is odd, so that they take turns
from the newest and the oldest waiters alike."""


class Turns:
    """:ivar free: how many can be taken now."""

    def __init__(self, count: int) -> None:
        self.free = count
        self._first: deque[Deferred[None]] = deque()
        self._last: OrderedDict[Hashable, Deferred[None]] = OrderedDict()
        self._given = 0
        self._returned: Drain[None] = Drain(self._pass_on)

    def take(self, name: Hashable, is_last: bool) -> Deferred[None]:
        """:param name: no other waiter has it."""
        if self.free:
            self.free -= 1
            return succeed(None)
        turn: Deferred[None] = Deferred()
        self._last[name] = turn
        if not is_last:
            self.hurry(name)
        return turn

    def hurry(self, name: Hashable) -> None:
        """If it waits among those that come last, it no longer does."""
        if name in self._last:
            self._first.append(self._last.pop(name))

    def give_back(self) -> None:
        self._returned.extend([None])  # a turn may end at once

    def _pass_on(self, _: None) -> None:
        if self._first or self._last:
            self._next().callback(None)
        else:
            self.free += 1

    def _next(self) -> Deferred[None]:
        self._given += 1
        if self._last and not (self._first and self._given % LAST_EVERY):
            return self._last.popitem(last=False)[1]
        return self._first.pop() if self._given % 2 else self._first.popleft()
