"""Remembers when keys were last read, in fixed memory, so that eviction can keep them."""

from __future__ import annotations

from array import array

import mmh3


class ReadTimes:
    """The revision of a partition at which each key was last read. It is never too old.

    A key has two of the *slot_count* slots, which it shares with others, and the older one counts.
    So no flood of reads can make it forget a key. It only makes cold keys look warmer.
    """

    def __init__(self, slot_count: int) -> None:
        self._count = slot_count
        self._slots: array[int] | None = None  # until the first read
        self._assumed_version_max = self._assumed_revision = 0

    def note(self, key: bytes, revision: int) -> None:
        if (slots := self._slots) is None:
            slots = self._slots = array("Q", [0]) * self._count
        first, second = mmh3.hash64(key)
        slots[first % self._count] = slots[second % self._count] = revision

    def assume(self, version_max: int, revision: int) -> None:
        """Count all records up to this version as read at *revision*."""
        self._assumed_version_max, self._assumed_revision = version_max, revision

    def last_use(self, key: bytes, version: int) -> int:
        """The revision of the last read of the record with this *version*, or else of its write."""
        used = self._assumed_revision if version <= self._assumed_version_max else version
        if (slots := self._slots) is None:
            return used
        first, second = mmh3.hash64(key)
        return max(used, min(slots[first % self._count], slots[second % self._count]))
