"""A cache of the records of one partition that were read or changed last.

The engine has a cache too. But there a record must be found, copied, verified and decoded at each
use, and each put reads the previous record. Here a record costs one look-up.

**Invariant:** the cache has the same record as the database, or none. The owner ensures this
(`kvtwist.storage.records`): only the owner changes these records. It puts a changed record here
after the commit, and until then it uses its own copy.

**Eviction.** The cache has two halves. New records go into the newer half. When that is full, it
becomes the older half, and the previous older half is dropped. A record that is read in the older
half moves to the newer one. This needs no list of all records in the order of their use.
"""

from __future__ import annotations

from typing import Final

from kvtwist.core.state.records import RecordTuple
from kvtwist.storage.engine import NOT_CACHED, NotCached

NODE_BYTES_MAX = 64 << 20
"""For all groups of a node together: as much as the engine's cache (`storage.rocks`)."""

GROUP_BYTES_MAX = 4 << 20
"""For one group, however few a node has. Half of the cache is freed in one go, and this must not
take much longer than 1 ms."""

RECORD_BYTES_MAX: Final = 4096
"""Larger records are not cached. A hit saves the same time for each record, and a large one would
displace ten small ones."""

OVERHEAD_BYTES: Final = 320
"""The memory that a record needs besides key and value: Python objects, and an entry in a
dictionary."""


def cache_bytes_of_group(groups: int) -> int:
    """Return the cache size of each group, if a node has this many groups."""
    return min(GROUP_BYTES_MAX, NODE_BYTES_MAX // max(groups, 1))


class RecordCache:
    """The cache of one partition.

    :param bytes_max: its size; 0 for no cache.

    **Invariant:** no key is in both halves.
    """

    __slots__ = ("_newer", "_newer_bytes", "_older", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._newer: dict[bytes, RecordTuple | None] = {}
        self._newer_bytes = 0
        self._older: dict[bytes, RecordTuple | None] = {}

    def find(self, key: bytes) -> RecordTuple | NotCached | None:
        """Return the record, ``None`` if the database has none, or `NOT_CACHED`."""
        if key in self._newer:
            return self._newer[key]
        if key not in self._older:
            return NOT_CACHED
        found = self._older[key]
        self.put(key, found)
        return found

    def put(self, key: bytes, stored: RecordTuple | None) -> None:
        """Remember that the database has this record; ``None`` if it has none."""
        newer, key_bytes = self._newer, OVERHEAD_BYTES + len(key)
        if key in newer:
            before = newer.pop(key)
            self._newer_bytes -= key_bytes if before is None else key_bytes + len(before[0])
        elif key in self._older:
            del self._older[key]
        size_bytes = key_bytes if stored is None else key_bytes + len(stored[0])
        if size_bytes > RECORD_BYTES_MAX or 2 * size_bytes > self.bytes_max:
            return
        if 2 * (self._newer_bytes + size_bytes) > self.bytes_max:
            self._older, self._newer, self._newer_bytes = newer, {}, 0
        self._newer[key] = stored
        self._newer_bytes += size_bytes
