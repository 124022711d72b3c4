"""Reads ranges of records from an external engine: pages of scans, folders and snapshots."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from twisted.internet.task import deferLater

from kvtwist.core.state.records import NEVER, FoundRecord, with_time_left
from kvtwist.core.state.scan import ITEM_BYTES, FoundPage, KeyRange, ScanRange, scan_page
from kvtwist.errors import TooLarge, Unavailable
from kvtwist.gateway.engines import DATA, DATA_END, Entry, EntryScan
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.expiry import ExpiredEntries
from kvtwist.gateway.record_bytes import TRAILER_BYTES_MAX, stored_record

FOLDER_READS_MAX: Final = 32
FOLDER_SECONDS: Final = 1.0
"""A page with folders ends after so many reads, or after so long."""
RECORDS_PER_READ: Final = 32
"""A read costs about as much as so many records. Smaller folders are read through, not skipped."""
RECORDS_MIN: Final = 7
"""With the one that begins the next page, that is one request to etcd."""
SNAPSHOT_ATTEMPTS_MAX: Final = 10
RECORDS_PER_TURN: Final = 2000
"""A snapshot lets the reactor run after so many."""


class RangeReads:
    """:param now_ms: the wall clock."""

    def __init__(
        self,
        reactor: Any,
        engine: GroupedEngine,
        expired: ExpiredEntries,
        now_ms: Callable[[], int],
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self._expired = expired
        self._now_ms = now_ms

    async def scan(self, wanted: ScanRange) -> FoundPage:
        return await (self._folders(wanted) if wanted.separator else self._page(wanted))

    async def _page(self, wanted: ScanRange) -> FoundPage:
        spans = _spans([KeyRange(wanted.start, wanted.end)])
        if not spans:
            return FoundPage([], None, await self._engine.revision())
        most = wanted.records_max + 1  # one more is the beginning of the next page
        found = await self._engine.scan(EntryScan(spans, most, wanted.bytes_max, wanted.reverse))
        now_ms = self._now_ms()
        names = [name for name, _ in found.entries]
        entries = await self._expired.for_read(names, [each for _, each in found.entries], now_ms)
        items = (
            (name[len(DATA) :], stored_record(entry))
            for name, entry in zip(names, entries, strict=True)
            if entry is not None
        )
        page = scan_page(items, wanted, 0, found.revision)  # at time 0 it leaves out no more
        if page.next_key is None and not found.is_complete:
            page = page._replace(next_key=wanted.bound_after(names[-1][len(DATA) :]))
        return page.found_at(now_ms)

    async def _folders(self, wanted: ScanRange) -> FoundPage:
        """What `kvtwist.core.state.scan.by_folder` yields, from plain pages. Their size follows
        the number of names in the one before. The revision is that of the first."""
        ends_at = self._reactor.seconds() + FOLDER_SECONDS
        records: list[tuple[bytes, FoundRecord]] = []
        rest, count, bytes_left, revisions = wanted, RECORDS_PER_READ, wanted.bytes_max, []
        while True:
            count = min(count, wanted.records_max)
            page = await self._page(rest._replace(records_max=count, bytes_max=bytes_left))
            revisions.append(page.revision)
            known, folder = len(records), None
            for key, record in page.records:
                if folder is not None and key.startswith(folder):
                    continue
                folder = wanted.folder_of(key)
                value = record[0] if folder is None else b""
                bytes_left -= len(key) + len(value)
                if len(records) == wanted.records_max or (records and bytes_left < 0):
                    return FoundPage([], wanted.bound_before(key), revisions[0]).with_records(
                        records
                    )
                records.append((key, (value, record[1], record[2])))
            bound = page.next_key
            if bound is not None and folder is not None:
                past = wanted.bound_past(folder)
                bound = past if past is None or wanted.precedes(bound, past) else bound
            is_full = len(records) == wanted.records_max or bytes_left <= 0
            is_late = len(revisions) == FOLDER_READS_MAX or self._reactor.seconds() > ends_at
            if bound is None or is_full or is_late:
                return FoundPage([], bound, revisions[0]).with_records(records)
            rest, names = wanted.from_bound(bound), len(records) - known
            # Without a name, all that it has read had expired.
            count = max(RECORDS_PER_READ * (names - 1), RECORDS_MIN) if names else 4 * count

    async def snapshot(
        self, ranges: Sequence[KeyRange], keys_only: bool, bytes_max: int
    ) -> FoundPage:
        """The deletion of an expired record is later than the read, so it reads again. Records
        that expire during the call count as alive: nobody finds them absent before they are
        deleted. So the second read is the last."""
        spans, began_ms = _spans(ranges), self._now_ms()
        if not spans:
            return FoundPage([], None, await self._engine.revision())
        # The engine counts less for an entry than `ITEM_BYTES`, so what fits here is complete.
        tail_bytes = TRAILER_BYTES_MAX if keys_only else None
        most = bytes_max // ITEM_BYTES + 1
        wanted = EntryScan(spans, most, bytes_max, tail_bytes=tail_bytes, is_whole=True)
        for _ in range(SNAPSHOT_ATTEMPTS_MAX):
            found = await self._engine.scan(wanted)
            records: list[tuple[bytes, FoundRecord]] = []
            expired: list[tuple[bytes, Entry]] = []
            size_bytes, now_ms = 0, self._now_ms()
            for count, (name, entry) in enumerate(found.entries, 1):
                key, record = name[len(DATA) :], stored_record(entry)
                if keys_only:
                    record = record._replace(value=b"")
                if record.is_expired(began_ms):
                    expired.append((name, entry))
                else:
                    size_bytes += len(key) + len(record.value) + ITEM_BYTES
                    if size_bytes > bytes_max:
                        raise _too_large(bytes_max)
                has_ttl = record.expires_at_ms != NEVER
                records.append((key, with_time_left(record, now_ms) if has_ttl else record))
                if count % RECORDS_PER_TURN == 0:
                    await deferLater(self._reactor, 0)
            if not await self._delete(expired, began_ms):
                size_bytes = sum(len(key) + len(record[0]) for key, record in records)
                if not found.is_complete or size_bytes + ITEM_BYTES * len(records) > bytes_max:
                    raise _too_large(bytes_max)
                return FoundPage(records, None, found.revision)
        raise Unavailable("expired keys remain: try again, and compare the clocks of the gateways")

    async def _delete(self, expired: Sequence[tuple[bytes, Entry]], now_ms: int) -> bool:
        """Return whether that has changed any. An engine that takes no writes keeps them alive."""
        for at in range(0, len(expired), RECORDS_PER_TURN):
            some = dict(expired[at : at + RECORDS_PER_TURN])
            entries = [*some.values()]
            if await self._expired.for_read([*some], entries, now_ms) == entries:
                return at > 0
        return bool(expired)


def _spans(ranges: Sequence[KeyRange]) -> list[tuple[bytes, bytes]]:
    """The engine's ranges, without the empty ones."""
    spans = [(DATA + start, DATA_END if end is None else DATA + end) for start, end in ranges]
    return [(start, end) for start, end in spans if start < end]


def _too_large(bytes_max: int) -> TooLarge:
    return TooLarge(
        f"the snapshot has more than {bytes_max:,} bytes: use a longer prefix", limit=bytes_max
    )
