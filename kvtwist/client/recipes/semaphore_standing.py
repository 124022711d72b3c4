"""What one caller knows of a semaphore: the free permits, and who is before it in the line."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from kvtwist.client.records import Change, Item

PERMIT: Final = b"permit:"
WAITER: Final = b"waiter:"
_RANDOM_BYTES: Final = 16
"""At the end of a `kvtwist.client.recipes.acquisition.unique_name`."""


def ticket_key(prefix: bytes, name: bytes) -> bytes:
    return prefix + WAITER + name[-_RANDOM_BYTES:]


class Standing:
    """It begins with all *items* of the semaphore, and follows their changes.

    :param name: of the caller. Without a ticket, it is behind all that have one.
    :param locked: keys that a transaction may write. Such a permit is not free.
    :ivar free: an ordered set. The caller with *n* before it takes number *n*, so few collide.
    :ivar ahead: the tickets before the caller's, by key, oldest first.
    """

    def __init__(
        self, prefix: bytes, limit: int, name: bytes, items: Sequence[Item], locked: Iterable[bytes]
    ) -> None:
        self._prefix = prefix
        self._permits = b"%s%s%d:" % (prefix, PERMIT, limit)
        by_key = {each.key: each for each in items}
        taken = {*by_key, *locked}
        keys = (b"%s%d" % (self._permits, each) for each in range(limit))
        self.free = dict.fromkeys(each for each in keys if each not in taken)
        served = {ticket_key(prefix, each.value) for each in items if self._is_permit(each.key)}
        own = by_key.get(ticket_key(prefix, name))
        self.has_ticket = own is not None
        waiters = prefix + WAITER
        tickets = [e for e in items if e.key.startswith(waiters) and e.key not in served]
        self.ahead = {
            each.key: each
            for each in sorted(tickets, key=lambda each: each.version)
            if own is None or each.version < own.version
        }

    @property
    def may_take(self) -> bool:
        """Whether a permit is free even if all before the caller take one."""
        return len(self.free) > len(self.ahead)

    def choice(self, random: float) -> bytes:
        """The permit to take. Those without a ticket have no order, so they spread at random."""
        left = [*self.free][len(self.ahead) :]
        return left[0 if self.has_ticket else int(random * len(left))]

    def note(self, change: Change) -> None:
        key, is_put = change.key, change.kind == "put"
        if self._is_permit(key) and is_put:
            self.free.pop(key, None)
            self.ahead.pop(ticket_key(self._prefix, change.value), None)
        elif self._is_permit(key):
            self.free[key] = None
        elif key in self.ahead and change.version > self.ahead[key].version:
            del self.ahead[key]

    def _is_permit(self, key: bytes) -> bool:
        return key.startswith(self._permits)
