"""A contiguous part of a partition's expiry index, in memory (`kvtwist.storage.expiries`)."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple

from kvtwist.core.state.partition_state import EXPIRY_BYTES, expiry_key, expiry_of
from kvtwist.core.state.records import NEVER
from kvtwist.core.state.sorted_map import SortedMap


class ExpiryPage(NamedTuple):
    """All entries that the database had from *start* up to, but not including, *end*."""

    start: bytes
    end: bytes
    entries: list[bytes]


class ExpiryWindow:
    """Exactly the entries from *start* up to, but not including, *horizon*.

    :ivar by_key: the expiry of each key that has an entry here.
    """

    def __init__(self, start: bytes) -> None:
        self.start = start
        self.horizon = start
        self.entries = SortedMap[bool]()
        self.by_key: dict[bytes, int] = {}

    def put(self, entry: bytes, kept_count: int, spare_count: int) -> None:
        """Add *entry* if it belongs here. With *spare_count* too many, keep the first ones only.

        Nothing else moves the horizon back. So an `Expire` that waits for the disk loses no page.
        """
        if self.start <= entry < self.horizon:
            self._add(entry)
            excess = len(self.by_key) - kept_count
            if excess >= spare_count:
                for last, _ in list(islice(self.entries.items(reverse=True), excess)):
                    self.remove(last)
                    self.horizon = last

    def remove(self, entry: bytes) -> None:
        if entry < self.horizon and self.entries.get(entry):
            self.entries.remove(entry)
            self.by_key.pop(entry[EXPIRY_BYTES:], None)

    def drop_before(self, start: bytes) -> None:
        for entry, _ in list(self.entries.items(end=start)):
            self.remove(entry)
        self.start, self.horizon = max(start, self.start), max(start, self.horizon)

    def extend(self, page: ExpiryPage, changed: Mapping[bytes, int]) -> None:
        """Move the horizon to the end of *page*, if that begins there.

        :param changed: the present expiries of the keys for which the page may be out of date.
        """
        if page.start != self.horizon:
            return
        self.horizon = page.end
        for entry in page.entries:
            if entry[EXPIRY_BYTES:] not in changed:
                self._add(entry)
        for key, expires_at_ms in changed.items():
            entry = expiry_key(expires_at_ms, key)
            if expires_at_ms != NEVER and page.start <= entry < page.end:
                self._add(entry)

    def _add(self, entry: bytes) -> None:
        self.entries.put(entry, True)
        self.by_key[entry[EXPIRY_BYTES:]] = expiry_of(entry)
