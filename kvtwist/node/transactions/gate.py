"""Lets only a few transactions of one home compete for a key in another partition.

Such a key serves one transaction per two commits. The others would wait there with their other keys
locked, give up, and begin again, at the cost of log entries. Here they wait without any.

Nobody who waits here has a lock, and places are taken in the order of their keys. So there is no
deadlock. Each waiter is a request in flight, which bounds their number.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterable
from typing import Final

PLACES: Final = 3
"""For each key: one transaction commits, the next one is prepared, and one is on its way."""


class Ticket:
    """The wish to change *keys*.

    :param age: the oldest goes first (`kvtwist.node.transactions.hybrid_clock`).
    :param admit: called when it has waited, and has a place for each key.

    :ivar missing: the keys without a place yet, from the last to the one that it waits for.
    """

    __slots__ = ("admit", "age", "missing", "taken")

    def __init__(self, keys: Iterable[bytes], age: int, admit: Callable[[], None]) -> None:
        self.missing = sorted(keys, reverse=True)
        self.taken: list[bytes] = []
        self.age = age
        self.admit = admit


class Gate:
    """That of one leadership."""

    def __init__(self) -> None:
        self._taken: dict[bytes, int] = {}
        self._waiting: dict[bytes, list[Ticket]] = {}
        self._seconds: dict[bytes, float] = {}
        self._admitted: list[Ticket] = []

    def enter(self, ticket: Ticket) -> bool:
        """Returns whether it has all its places. If not, it waits."""
        while ticket.missing:
            key = ticket.missing[-1]
            taken = self._taken.get(key, 0)
            if taken == PLACES:
                insort(self._waiting.setdefault(key, []), ticket, key=lambda each: each.age)
                return False
            self._taken[key] = taken + 1
            ticket.taken.append(ticket.missing.pop())
        return True

    def usual_seconds(self, ticket: Ticket) -> float:
        """How long a transaction with one of these keys has lately taken behind the gate."""
        keys = (*ticket.taken, *ticket.missing)
        return max([self._seconds.get(key, 0.0) for key in keys], default=0.0)

    def leave(self, ticket: Ticket, took_seconds: float | None) -> None:
        """End a ticket, whether it waits or not.

        :param took_seconds: from its admission to its decision, if it got so far.
        """
        if ticket.missing:
            self._dequeue(ticket)
        # A ticket stays in `_admitted` during its `admit`, so a call from there leaves the loop
        # below to the outer call.
        is_nested = bool(self._admitted)
        for key in ticket.taken:
            self._taken[key] -= 1
            if key in self._waiting:
                if took_seconds is not None:  # a peak fades slowly
                    self._seconds[key] = max(took_seconds, 0.9 * self._seconds.get(key, 0.0))
                oldest = self._waiting[key][0]
                self._dequeue(oldest)
                # It gets this place, but may then wait for its next key.
                if self.enter(oldest):
                    self._admitted.append(oldest)
            elif not self._taken[key]:
                del self._taken[key]
                self._seconds.pop(key, None)
        while self._admitted and not is_nested:  # in a loop: each may leave within its call
            self._admitted[0].admit()
            del self._admitted[0]

    def _dequeue(self, ticket: Ticket) -> None:
        key = ticket.missing[-1]
        self._waiting[key].remove(ticket)
        if not self._waiting[key]:
            del self._waiting[key]
