"""Reads the records of a partition in the order of their keys, page by page.

A page ends after a number of records, bytes or expired records, so its work is limited. Its
`ScanPage.next_key` is a plain key. So the next page can come from any replica, at any time.

With a separator, a page has one key of each *folder*, and the search goes on behind that folder.
The client turns the key into the folder's name.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

from kvtwist.core.state.records import NEVER, RecordTuple, with_time_left

RECORDS_MAX: Final = 1000
BYTES_MAX: Final = 256 << 10
EXPIRED_MAX: Final = 1024

SNAPSHOT_BYTES_MAX: Final = 32 << 20
ITEM_BYTES: Final = 128
"""In a snapshot, a key counts so much more than its name and value."""


def after_prefix(prefix: bytes) -> bytes | None:
    """The first key after all that begin with *prefix*; ``None`` if there is none."""
    shorter = prefix.rstrip(b"\xff")
    return shorter[:-1] + bytes((shorter[-1] + 1,)) if shorter else None


class KeyRange(NamedTuple):
    """:ivar end: the first key that is too high; ``None``: there is none."""

    start: bytes
    end: bytes | None


class ScanRange(NamedTuple):
    """The keys that a page can have.

    :ivar start: the lowest one.
    :ivar end: the first one that is too high; ``None``: there is none.
    :ivar records_max: so many records can the page have.
    :ivar bytes_max: so many bytes can their keys and values have. The first record may be longer.
    :ivar reverse: the page begins with the highest key.
    :ivar separator: its first place after *depth* bytes of a key ends the name of a folder.
    :ivar passes_locks: the page lists locked keys, instead of ending before the first. Not with
        *reverse* or *separator*.
    :ivar counts: only the number of the records matters, so the page may leave some `unlisted`.
    """

    start: bytes = b""
    end: bytes | None = None
    records_max: int = RECORDS_MAX
    bytes_max: int = BYTES_MAX
    reverse: bool = False
    separator: bytes = b""
    depth: int = 0
    passes_locks: bool = False
    counts: bool = False

    def contains(self, key: bytes) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    def folder_of(self, key: bytes) -> bytes | None:
        """With the separator at its end; ``None`` if *key* is in no folder."""
        at = key.find(self.separator, self.depth) if self.separator else -1
        return None if at < 0 else key[: at + len(self.separator)]

    def bound_past(self, folder: bytes) -> bytes | None:
        """The `ScanPage.next_key` with which the scan goes on behind *folder*; ``None`` if the
        range ends with it."""
        if self.reverse:
            return folder if folder > self.start else None
        bound = after_prefix(folder)
        return bound if bound is not None and (self.end is None or bound < self.end) else None

    def from_bound(self, bound: bytes) -> ScanRange:
        """The rest of the range, from a `ScanPage.next_key` on."""
        return self._replace(end=bound) if self.reverse else self._replace(start=bound)

    def bound_before(self, key: bytes) -> bytes:
        """The `ScanPage.next_key` with which the scan goes on at *key*."""
        return key + b"\0" if self.reverse else key

    def bound_after(self, key: bytes) -> bytes:
        """The `ScanPage.next_key` with which it goes on past *key*."""
        return key if self.reverse else key + b"\0"

    def precedes(self, one: bytes, other: bytes) -> bool:
        """Compare two keys, or two bounds, in the order of the scan."""
        return one > other if self.reverse else one < other


EVERYTHING: Final = ScanRange()


class ScanPage(NamedTuple):
    """A part of a scan.

    :ivar records: (key, record), in the order of the scan.
    :ivar next_key: the ``start`` of the next page, or in reverse its ``end``; ``None`` on the last
        page. A page can be empty and not the last.
    :ivar revision: of the partition at the moment that the page shows.
    :ivar log_time_ms: of that moment.
    :ivar locked: the keys in the page's range that a transaction may yet write, and the absent ones
        that it has locked: nobody can add them.
    :ivar data_bytes: the size of the keys and values.
    :ivar has_ttls: false only if none of the records expires.
    :ivar unlisted: so many more records are in the page's range. None of them expires before all of
        *records*. Such a page has no locked key.
    """

    records: list[tuple[bytes, RecordTuple]]
    next_key: bytes | None
    revision: int
    log_time_ms: int = 0
    locked: Sequence[bytes] = ()
    data_bytes: int = 0
    has_ttls: bool = True
    unlisted: int = 0

    def has_expired(self, now_ms: int) -> bool:
        """Whether one of its records has expired since, at log time *now_ms*."""
        then_ms = self.log_time_ms
        return any(
            record[2] != NEVER and then_ms < record[2] <= now_ms for _, record in self.records
        )

    def ending_before(self, key: bytes, wanted: ScanRange) -> ScanPage:
        """The page without *key*, and all that follows it."""
        bound = wanted.bound_before(key)
        if self.next_key is not None and wanted.precedes(self.next_key, bound):
            return self
        before = [each for each in self.records if wanted.precedes(each[0], key)]
        return self.with_records(before)._replace(next_key=bound)

    def with_locked(self, keys: Iterable[bytes], wanted: ScanRange) -> ScanPage:
        """Add those of *keys*, which are in *wanted*, that are in the page's range. Too many of
        them end the page early."""
        locked: list[bytes] = []
        bytes_left = BYTES_MAX
        for key in sorted(each for each in keys if self.next_key is None or each < self.next_key):
            bytes_left -= len(key)
            if len(locked) == RECORDS_MAX or (locked and bytes_left < 0):
                return self.ending_before(key, wanted)._replace(locked=locked)
            locked.append(key)
        return self._replace(locked=locked)

    def found_at(self, now_ms: int) -> FoundPage:
        """The page as reads at log time *now_ms* find it."""
        if not self.has_ttls:
            return self
        found = [
            (key, record if record[2] == NEVER else with_time_left(record, now_ms))
            for key, record in self.records
        ]
        return ScanPage(found, *self[1:])

    def with_records(self, records: list[tuple[bytes, RecordTuple]]) -> ScanPage:
        """Return the page with other *records*, and their size."""
        data_bytes = sum([len(key) + len(record[0]) for key, record in records])
        return self._replace(records=records, data_bytes=data_bytes, has_ttls=True)


FoundPage: TypeAlias = ScanPage
"""A `ScanPage` whose records have the time that is left: each is a `FoundRecord`."""


def scan_page(
    items: Iterable[tuple[bytes, RecordTuple]],
    wanted: ScanRange,
    log_time_ms: int,
    revision: int,
    is_kept_alive: Callable[[bytes, int], bool] = lambda key, expires_at_ms: False,
) -> ScanPage:
    """Take the first page from *items*, the records of this range. Those that have expired are left
    out, unless a lock keeps them alive."""
    records: list[tuple[bytes, RecordTuple]] = []
    records_max, bytes_max = wanted.records_max, wanted.bytes_max
    expired = expired_bytes = read_bytes = 0
    next_key, has_ttls = None, False
    for item in items:
        key, (value, _, expires_at_ms) = item
        read_bytes += len(key) + len(value)
        if len(records) == records_max or (read_bytes > bytes_max and records):
            read_bytes -= len(key) + len(value)
            next_key = wanted.bound_before(key)
            break
        if not expires_at_ms:
            records.append(item)
        elif expires_at_ms > log_time_ms or is_kept_alive(key, expires_at_ms):
            records.append(item)
            has_ttls = True
        else:
            expired += 1
            expired_bytes += len(key) + len(value)
            if expired == EXPIRED_MAX:
                records_max = len(records)  # the page is full
    data_bytes = read_bytes - expired_bytes
    return ScanPage(records, next_key, revision, log_time_ms, (), data_bytes, has_ttls)


_Read: TypeAlias = Callable[[ScanRange], Iterable[tuple[bytes, RecordTuple]]]


def by_folder(
    read: _Read, wanted: ScanRange, log_time_ms: int
) -> Iterator[tuple[bytes, RecordTuple]]:
    """The records of a range, but of each folder only those up to the first that has not expired.
    That one comes without its value."""
    if not wanted.separator:
        return iter(read(wanted))
    return _by_folder(read, wanted, log_time_ms)


def _by_folder(read: _Read, wanted: ScanRange, now_ms: int) -> Iterator[tuple[bytes, RecordTuple]]:
    while True:
        for key, record in read(wanted):
            folder, expires_at_ms = wanted.folder_of(key), record[2]
            if folder is None or NEVER != expires_at_ms <= now_ms:
                yield key, record
                continue
            yield key, (b"", record[1], expires_at_ms)
            bound = wanted.bound_past(folder)
            if bound is None:
                return
            wanted = wanted.from_bound(bound)
            break
        else:
            return
