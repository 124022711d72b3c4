"""Reads the records that puts will replace, while their entries are being replicated.

One trip to the store's thread serves all groups of a node. Nothing depends on it: a replica fetches
what it misses, and reports what cannot be read.
"""

from __future__ import annotations

from functools import partial
from typing import Final, TypeAlias

from twisted.python.failure import Failure

from kvtwist.core.state.records import RecordTuple
from kvtwist.errors import StorageError
from kvtwist.storage.engine import NOT_CACHED
from kvtwist.storage.records import StoredRecords, read_records
from kvtwist.storage.store import Store

KEYS_PER_FETCH: Final = 64
"""Their records may be large."""
WANTED_MAX: Final = 1024
ACTIVE_TICKS: Final = 20
"""It goes on for so long after a record was found on the disk. New keys need no trip."""

_Wanted: TypeAlias = tuple[StoredRecords, bytes]


class Prefetcher:
    """:ivar ticks_left: while it is 0, `want` is not worth a call."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._wanted: list[_Wanted] = []
        self._is_reading = False
        self.ticks_left = 0

    def activate(self) -> None:
        self.ticks_left = ACTIVE_TICKS

    def tick(self) -> None:
        self.ticks_left = max(0, self.ticks_left - 1)
        self._wanted.clear()  # their puts have overtaken them

    def want(self, records: StoredRecords, key: bytes) -> None:
        if len(self._wanted) < WANTED_MAX:
            self._wanted.append((records, key))

    def start(self) -> None:
        """Read some of what is wanted, unless a read is under way."""
        while self._wanted and not self._is_reading:
            some, self._wanted = self._wanted[:KEYS_PER_FETCH], self._wanted[KEYS_PER_FETCH:]
            begun: list[_Wanted] = []
            db_keys: list[bytes] = []
            for records, key in dict.fromkeys(some):
                if db_key := records.begin_prefetch(key):
                    begun.append((records, key))
                    db_keys.append(db_key)
            if begun:
                self._is_reading = True
                self._store.read(partial(read_records, db_keys)).addBoth(self._end, begun)

    def _end(
        self, found: list[RecordTuple | None] | Failure, begun: list[_Wanted]
    ) -> Failure | None:
        self._is_reading = False
        if not isinstance(found, list):
            for records, key in begun:
                records.end_prefetch(key, NOT_CACHED)
            return None if found.check(StorageError) else found
        for (records, key), record in zip(begun, found, strict=True):
            records.end_prefetch(key, record)
        if any(found):
            self.activate()
        return None
