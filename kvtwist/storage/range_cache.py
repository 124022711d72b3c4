"""A cache of the small key ranges of one partition that were scanned last.

A page from the store needs a save of the state, a trip to a thread, and the decoding of each
record. A page from here needs none of these.

**Invariant:** a cached range has the same records as the state machine, except that it may lack
those that have expired by log time. The owner (`kvtwist.storage.records`) writes each change
through, when it is applied. The cache knows nothing of locks, or of who leads.

**Eviction.** The ranges take up to half of the record cache's memory, and the least recently used
one goes first. A range also goes when it grows too large, or is only written.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import OrderedDict
from typing import Final

from kvtwist.core.state.fields import KEY_BYTES_MAX
from kvtwist.core.state.records import NEVER, RecordTuple
from kvtwist.core.state.scan import ScanPage, ScanRange, scan_page
from kvtwist.storage.record_cache import OVERHEAD_BYTES, RecordCache

RANGE_OVERHEAD_BYTES: Final = 512
"""The memory that a range needs besides its bounds and its records."""

UNREAD_WRITES_MAX: Final = 256
"""After so many writes without a scan, a range has cost more than to read it again."""

_NO_END: Final = b"\xff" * (KEY_BYTES_MAX + 1)  # above every key


class CachedRange:
    """The records from *start* up to, but not including, *end*.

    :param page: has all of them.

    :ivar records: (key, record), in the order of the keys.
    :ivar data_bytes: the size of their keys and values.
    :ivar has_ttls: false only if none of them expires.
    """

    __slots__ = ("data_bytes", "end", "has_ttls", "records", "start", "unread_writes")

    def __init__(self, start: bytes, end: bytes, page: ScanPage) -> None:
        self.start = start
        self.end = end
        self.records = sorted(page.records)
        self.data_bytes = page.data_bytes
        self.has_ttls = page.has_ttls
        self.unread_writes = 0

    def size_bytes(self) -> int:
        """Return the memory that it needs."""
        bounds = len(self.start) + (0 if self.end is _NO_END else len(self.end))
        return RANGE_OVERHEAD_BYTES + bounds + self.data_bytes + OVERHEAD_BYTES * len(self.records)

    def position(self, key: bytes) -> int:
        """Return the number of records before *key*."""
        return bisect_left(self.records, (key,))

    def write(self, key: bytes, record: RecordTuple | None) -> None:
        records, at = self.records, self.position(key)
        if at < len(records) and records[at][0] == key:
            self.data_bytes -= len(key) + len(records.pop(at)[1][0])
        if record is not None:
            records.insert(at, (key, record))
            self.data_bytes += len(key) + len(record[0])
            self.has_ttls = self.has_ttls or record[2] != NEVER
        self.unread_writes += 1


class RangeCache:
    """The cached ranges of one partition. They do not overlap, and each also serves its parts.

    :param budget: the record cache, which shrinks by the memory that the ranges need.

    :ivar starts: of the ranges, in order.
    """

    __slots__ = ("_budget", "_bytes_max", "_range_bytes_max", "_ranges", "_size_bytes", "starts")

    def __init__(self, budget: RecordCache) -> None:
        self._budget = budget
        self._bytes_max = budget.bytes_max // 2
        self._range_bytes_max = self._bytes_max // 4
        self._size_bytes = 0
        self._ranges: OrderedDict[bytes, CachedRange] = OrderedDict()  # by start, in order of use
        self.starts: list[bytes] = []

    def page(self, wanted: ScanRange, log_time_ms: int, revision: int) -> ScanPage | None:
        """Return the first page of *wanted*, or ``None`` if its range is not cached."""
        start, end, records_max, bytes_max, reverse, separator, _, _, _ = wanted
        cached = self._ranges.get(start) or self._range_of(start)
        if end is None:
            end = _NO_END
        if cached is None or end > cached.end or separator:
            return None
        self._ranges.move_to_end(cached.start)
        cached.unread_writes = 0
        records, data_bytes = cached.records, cached.data_bytes
        if start != cached.start or end != cached.end:
            records = records[cached.position(start) : cached.position(end)]
        elif len(records) <= records_max and data_bytes <= bytes_max and not cached.has_ttls:
            copy = records[::-1] if reverse else records.copy()
            return ScanPage(copy, None, revision, log_time_ms, (), data_bytes, False)
        return scan_page(records[::-1] if reverse else records, wanted, log_time_ms, revision)

    def add(self, wanted: ScanRange, page: ScanPage) -> bool:
        """Cache the range of *wanted* if *page* has all of it, and it is small. It replaces the
        ranges that it overlaps, unless one of them contains it. Returns whether it was added."""
        start, end = wanted.start, _NO_END if wanted.end is None else wanted.end
        if page.next_key is not None or page.unlisted or wanted.separator or start >= end:
            return False
        new = CachedRange(start, end, page)
        size_bytes = new.size_bytes()
        if size_bytes > self._range_bytes_max:
            return False
        at = bisect_left(self.starts, end)
        while at and (other := self._ranges[self.starts[at - 1]]).end > start:
            if other.start <= start and end <= other.end:
                return False
            self._drop(other)
            at -= 1
        self.starts.insert(at, start)
        self._ranges[start] = new
        self._size_bytes += size_bytes
        self._fit()
        return True

    def write(self, key: bytes, record: RecordTuple | None) -> None:
        """Apply a change to the range that has *key*, if there is one. ``None`` removes the key."""
        cached = self._range_of(key)
        if cached is None:
            return
        self._size_bytes -= cached.size_bytes()
        cached.write(key, record)
        size_bytes = cached.size_bytes()
        self._size_bytes += size_bytes
        if size_bytes > self._range_bytes_max or cached.unread_writes > UNREAD_WRITES_MAX:
            self._drop(cached)
        self._fit()

    def _range_of(self, key: bytes) -> CachedRange | None:
        at = bisect_right(self.starts, key)
        if not at:
            return None
        cached = self._ranges[self.starts[at - 1]]
        return cached if key < cached.end else None

    def _drop(self, cached: CachedRange) -> None:
        del self._ranges[cached.start]
        del self.starts[bisect_left(self.starts, cached.start)]
        self._size_bytes -= cached.size_bytes()

    def _fit(self) -> None:
        while self._size_bytes > self._bytes_max:
            self._drop(self._ranges[next(iter(self._ranges))])
        self._budget.reserve(self._size_bytes)
