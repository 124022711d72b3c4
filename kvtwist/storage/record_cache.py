"""A cache of the records of one partition that were read or changed last.

The engine has a cache too. But there a record must be found, copied, verified and decoded at each
use, and the counts of keys and bytes need each record that a put replaces. Here a record costs one
look-up.

**Invariant:** the cache has the same record as the database, or none. The owner ensures this
(`kvtwist.storage.records`): only the owner changes these records. It puts a changed record here
after the commit, and until then it uses its own copy.

**Eviction.** The cache has two halves. New records go into the newer half. When that is full, it
becomes the older half, and the previous older half is dropped. A record that is read in the older
half moves to the newer one. This needs no list of all records in the order of their use.
"""

from __future__ import annotations

from typing import Final, TypeAlias

from kvtwist.core.state.records import RecordTuple
from kvtwist.storage.engine import NOT_CACHED, NotCached

NODE_BYTES_MAX = 64 << 20
"""For all groups of a node together: as much as the engine's cache (`storage.rocks`)."""

GROUP_BYTES_MAX = 4 << 20
"""For one partition, however few a node has. Half of the cache is freed in one go, and this must
not take much longer than 1 ms."""

RECORD_BYTES_MAX = 4096
"""The size of the largest record that is cached whole. A larger record would displace ten small
records, so only its `Outline` is cached."""

OVERHEAD_BYTES: Final = 320
"""The memory that a record needs besides key and value: Python objects, and an entry in a
dictionary."""


def cache_bytes_of_group(groups: int) -> int:
    """Return the cache size of each partition, if a node has this many."""
    return min(GROUP_BYTES_MAX, NODE_BYTES_MAX // max(groups, 1))


class Outline(NotCached):
    """What a put must know of the record that it replaces. For a read, the record is not cached."""

    def __init__(self, record: RecordTuple) -> None:
        value, self._version, self._expires_at_ms = record
        self._value_bytes = len(value)

    def stand_in(self) -> RecordTuple:
        """The record with zeros for its value."""
        return bytes(self._value_bytes), self._version, self._expires_at_ms


_Cached: TypeAlias = RecordTuple | NotCached | None


class RecordCache:
    """The cache of one partition.

    :param bytes_max: its size; 0 for no cache.

    **Invariant:** no key is in both halves.
    """

    __slots__ = ("_newer", "_newer_bytes", "_older", "_older_bytes", "_usable_bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._newer: dict[bytes, _Cached] = {}
        self._newer_bytes = 0
        self._older: dict[bytes, _Cached] = {}
        self._older_bytes = 0  # when it became the older half
        self._usable_bytes = bytes_max

    def reserve(self, size_bytes: int) -> None:
        """Leave so much of `bytes_max`, at most half, to `kvtwist.storage.range_cache`."""
        self._usable_bytes = self.bytes_max - size_bytes
        if self._older_bytes + self._newer_bytes > self._usable_bytes:
            self._older, self._older_bytes = {}, 0

    def find(self, key: bytes) -> _Cached:
        """Return the record, ``None`` if the database has none, an `Outline`, or `NOT_CACHED`."""
        found = self._newer.get(key, NOT_CACHED)
        if found is NOT_CACHED:
            found = self._older.get(key, NOT_CACHED)
            if found is not NOT_CACHED:
                self.put(key, found)
        return found

    def put(self, key: bytes, stored: _Cached) -> None:
        """Remember that the database has this record; ``None`` if it has none."""
        newer, size_bytes = self._newer, OVERHEAD_BYTES + len(key)
        if key in newer:
            before = newer.pop(key)
            self._newer_bytes -= size_bytes + (len(before[0]) if isinstance(before, tuple) else 0)
        elif key in self._older:
            del self._older[key]
        if isinstance(stored, tuple):
            if size_bytes + len(stored[0]) > RECORD_BYTES_MAX:
                stored = Outline(stored)
            else:
                size_bytes += len(stored[0])
        usable_bytes = self._usable_bytes
        if size_bytes > RECORD_BYTES_MAX or 2 * size_bytes > usable_bytes:
            return
        if 2 * (self._newer_bytes + size_bytes) > usable_bytes:
            self._older, self._older_bytes = newer, self._newer_bytes
            self._newer, self._newer_bytes = {}, 0
        self._newer[key] = stored
        self._newer_bytes += size_bytes
        if self._older_bytes + self._newer_bytes > usable_bytes:  # it was filled before `reserve`
            self._older, self._older_bytes = {}, 0
