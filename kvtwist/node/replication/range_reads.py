"""Reads ranges of keys at a leader: pages from the store, and the state for a snapshot's round.

A request has one such read for each partition, and most of them find next to nothing. So each is
one Deferred: coroutines would cost more than the reads.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.core.state.range_changes import in_doubt, is_due
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, KeyRange, ScanPage, ScanRange
from kvtwist.errors import KvtwistError, NotLeader
from kvtwist.node.partitions.deferreds import Barrier
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.replication.partition import Partition
from kvtwist.storage.engine import Engine
from kvtwist.storage.states import scan_ends, scan_group
from kvtwist.storage.store import Store

PAGES_PER_JOB_MAX = 32


class _RangeRead(Barrier):
    """Fires with its own result, some steps after the barrier."""

    def __init__(self, replica: Partition) -> None:
        super().__init__()
        self.replica = replica

    def begin(self) -> Deferred[Any]:
        """:raises KvtwistError: when the replica cannot be read."""
        if error := self.replica.submit_read(self):
            raise error
        return self

    def end(self, result: Any) -> None:
        if not self.called:  # it is called if it was cancelled
            self.callback(result)

    def lost(self, error: KvtwistError) -> None:
        self.end(Failure(error))


class PageRead(_RangeRead):
    """`kvtwist.node.partitions.interface.Partitions.scan`."""

    def __init__(self, replica: Partition, wanted: ScanRange, reader: PageReader) -> None:
        super().__init__(replica)
        self.wanted = wanted
        self._reader = reader
        self._has_advanced = False

    def found(self, record: FoundRecord | None) -> None:
        if self.replica.log.is_saved:
            self._reader.add(self)
        else:
            saved = self.replica.log.applied_is_saved()
            saved.addCallbacks(lambda _: self._reader.add(self), self.end)

    def was_read(self, page: ScanPage) -> None:
        now_ms = self.replica.stamp_ms()
        if self._has_advanced or not page.has_expired(now_ms):
            self.end(page.found_at(now_ms))
            return
        self._has_advanced = True
        advancing = Deferred.fromCoroutine(self.replica.advance_time())
        # It is read again, because an entry before the `Advance` may have been a touch.
        advancing.addCallback(lambda done: self.found(None) if done else self.was_read(page))
        advancing.addErrback(self.end)


class Settling(_RangeRead):
    """`kvtwist.node.partitions.interface.Watchable.settled`.

    It passes the intents that come after the barrier: they were undecided when the request began.
    """

    def __init__(self, replica: Partition, ranges: Sequence[KeyRange], advances: bool) -> None:
        super().__init__(replica)
        self._ranges = ranges
        self._advances = advances
        self._index = 0

    def found(self, record: FoundRecord | None) -> None:
        replica = self.replica
        self._index = replica.log.applied_index
        if self._advances and is_due(replica.machine, self._ranges, replica.stamp_ms()):
            advancing = Deferred.fromCoroutine(replica.advance_time())
            advancing.addCallback(lambda _: self._go_on(None)).addErrback(self.end)
        else:
            self._go_on(None)

    def _go_on(self, error: KvtwistError | None) -> None:
        replica = self.replica
        if error is not None or replica.log.stop_reason is not None:
            self.lost(error or NotLeader(str(replica.log.stop_reason)))
        elif lock := in_doubt(replica.machine, self._ranges, self._index):
            replica.lock_waits.wait(lock, self._go_on)
        else:
            self.end(replica.machine)


def read_applied(replica: Partition, key: bytes) -> Deferred[FoundRecord | None]:
    """A stale read, unless the record has expired under a lock: its holder may still touch it."""

    def checked(found: FoundRecord | None) -> Any:
        return replica.read(key) if found is None and key in replica.transactions.locks else found

    return replica.read(key, is_stale=True).addCallback(checked)


class _Job(NamedTuple):
    """What the store's thread needs for a page."""

    group: int
    wanted: ScanRange
    ends: Sequence[bytes]


class PageReader:
    """Small pages share a trip to the store's thread, which costs more than they do."""

    def __init__(self, reactor: Any, store: Store) -> None:
        self._reactor = reactor
        self._store = store
        self._waiting: deque[PageRead] = deque()
        self._trips = 0

    def add(self, read: PageRead) -> None:
        if not self._waiting:
            self._begin_soon()
        self._waiting.append(read)

    def _begin_soon(self) -> None:
        """After this turn, in which more pages may be confirmed."""
        if self._trips < PAGES_AT_ONCE:
            self._trips += 1
            self._reactor.callLater(0, self._begin)

    def _begin(self) -> None:
        reads: list[PageRead] = []
        while self._waiting and len(reads) < PAGES_PER_JOB_MAX:
            read = self._waiting.popleft()
            if read.replica.log.stop_reason is not None:
                read.lost(NotLeader("the replica has left this node"))  # its data may be gone
            elif not read.called:
                reads.append(read)
        if not reads:
            self._trips -= 1
            return
        if self._waiting:
            self._begin_soon()
        jobs = [_job(each.replica, each.wanted) for each in reads]
        self._store.read(lambda engine: _read_pages(engine, jobs)).addBoth(self._ended, reads)

    def _ended(self, pages: list[ScanPage | Failure] | Failure, reads: list[PageRead]) -> None:
        results = [pages] * len(reads) if isinstance(pages, Failure) else pages
        self._waiting.extend(reads[len(results) :])
        self._trips -= 1
        if self._waiting:
            self._begin_soon()
        for read, result in zip(reads, results, strict=False):
            if isinstance(result, Failure):
                read.end(result)
            else:
                read.was_read(result)


def _job(replica: Partition, wanted: ScanRange) -> _Job:
    has_items = bool(replica.transactions.latest)
    id = replica.stored_id
    return _Job(id, wanted, scan_ends(id, replica.state.data_version, wanted, has_items))


def _read_pages(engine: Engine, jobs: Sequence[_Job]) -> list[ScanPage | Failure]:
    """The first of these pages, up to the work of a full one: other reads wait for the thread."""
    pages: list[ScanPage | Failure] = []
    count = size_bytes = 0
    for group, wanted, ends in jobs:
        try:
            with engine.view(*ends) as view:
                page = scan_group(view, group, wanted)
        except KvtwistError as error:
            return [*pages, Failure(error)]
        pages.append(page)
        count += len(page.records)
        size_bytes += sum([len(record[0]) for _, record in page.records])
        is_cut = page.next_key is not None and len(page.records) < wanted.records_max
        if is_cut or count >= RECORDS_MAX or size_bytes >= BYTES_MAX:
            break
    return pages
