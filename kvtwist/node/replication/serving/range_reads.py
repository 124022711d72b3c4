"""Reads ranges of keys at a leader: pages of scans, and the state for a snapshot's round.

A request has one such read for each group, and most of them find next to nothing. So each is
one Deferred: coroutines would cost more than the reads.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.core.state.range_changes import in_doubt, is_due
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, KeyRange, ScanPage, ScanRange
from kvtwist.errors import KvtwistError, NotLeader
from kvtwist.node.partitions.deferreds import Barrier
from kvtwist.node.partitions.interface import PAGES_AT_ONCE, PageReceiver
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.runtime.gather import all_of
from kvtwist.storage.engine import Engine
from kvtwist.storage.states import items_end, scan_end, scan_group
from kvtwist.storage.store import Store

PAGES_PER_JOB_MAX = 32
"""A trip to the store's thread takes no further read once it has so many pages."""
PAGES_PER_VIEW_MAX = 64
"""At most so many partitions of a shared log are read from one view. With fewer, more partitions
are read one by one, at different moments."""

_Parts: TypeAlias = Sequence[tuple[Partition, ScanRange]]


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
    """A page of each of these *parts*, whose partitions share a log. It fires with a list of the
    first ones, which are of one moment: all come from the range cache, or from one view."""

    _advanced: frozenset[Partition] = frozenset()
    _commit_counts: list[int]  # of the partitions' records, when `job` was called

    def __init__(self, parts: _Parts, reader: PageReader) -> None:
        super().__init__(parts[0][0])
        self._parts = parts
        self._reader = reader
        self._term = self.replica.raft.term

    @property
    def expected_records(self) -> float:
        return len(self._parts) * self._reader.records_per_page

    def found(self, record: FoundRecord | None) -> None:
        pages = []
        for partition, wanted in self._parts:
            if (page := partition.cached_page(wanted)) is None:
                self._read_store()
                return
            pages.append(page)
        self._answer(pages)

    def _read_store(self) -> None:
        if self.replica.log.is_saved:
            self._reader.add(self)
        else:
            saved = self.replica.log.applied_is_saved()
            saved.addCallbacks(lambda _: self._reader.add(self), self.end)

    def job(self) -> _Job:
        index, pages, ends, last_with_items = self.replica.log.applied_index, [], [], None
        self._commit_counts = []
        for partition, wanted in self._parts:
            id, state = partition.stored_id, partition.state
            transactions = state.machine.transactions
            pages.append((id, wanted, -1 if transactions.locks else index))
            ends.append(scan_end(id, state.data_version, wanted))
            self._commit_counts.append(state.records.commit_count)
            if transactions.latest:
                last_with_items = id
        if last_with_items is not None:
            ends.append(items_end(last_with_items))
        return _Job(pages, ends)

    def was_read(self, pages: list[ScanPage]) -> None:
        # In a later term, a snapshot may have replaced the state in the store or in memory.
        if self.replica.raft.term == self._term and self.replica.log.stop_reason is None:
            for at, page in enumerate(pages):
                partition, wanted = self._parts[at]
                partition.state.records.cache_range(wanted, page, self._commit_counts[at])
        self._answer(pages)

    def _answer(self, pages: list[ScanPage]) -> None:
        """End with *pages*, unless a record has expired by the leader's clock only."""
        late = []
        for at, page in enumerate(pages):
            if page.has_ttls:
                partition = self._parts[at][0]
                stamp_ms = partition.stamp_ms()
                if partition not in self._advanced and page.has_expired(stamp_ms):
                    late.append(partition)
                pages[at] = page.found_at(stamp_ms)
        if late:
            self._advanced = self._advanced.union(late)
            Deferred.fromCoroutine(self._advance(late)).addErrback(self.end)
        else:
            self.end(pages)

    async def _advance(self, late: list[Partition]) -> None:
        """They are read again, because an entry before an `Advance` may have been a touch."""
        await all_of([Deferred.fromCoroutine(each.advance_time()) for each in late])
        self.found(None)


class DirectPageRead(PageRead):
    """A `PageRead` of one partition that passes its result to a *receiver*, and never fires."""

    def __init__(self, parts: _Parts, reader: PageReader, receiver: PageReceiver, at: int) -> None:
        super().__init__(parts, reader)
        self._receiver = receiver
        self._at = at

    @property
    def is_wanted(self) -> bool:
        return not self._receiver.is_over

    def end(self, result: Any) -> None:
        self._receiver.receive(result if isinstance(result, Failure) else result[0], self._at)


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
    """What the store's thread needs for one view: the arguments of `scan_group`, and its ends."""

    pages: Sequence[tuple[int, ScanRange, int]]
    ends: Sequence[bytes]


_Results: TypeAlias = list[list[ScanPage] | Failure]


class PageReader:
    """Small pages share a trip to the store's thread, which costs more than they do.

    :ivar records_per_page: the mean of the latest pages.
    """

    def __init__(self, reactor: Any, store: Store) -> None:
        self._reactor = reactor
        self._store = store
        self._waiting: deque[PageRead] = deque()
        self._running: list[list[PageRead]] = []
        self._trips = 0
        self.records_per_page = 1.0

    def waiting(self) -> Iterator[Sequence[PageRead]]:
        """The reads that wait for the disk."""
        yield self._waiting
        yield from self._running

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
        jobs: list[_Job] = []
        page_count = 0
        while self._waiting and page_count < PAGES_PER_JOB_MAX:
            read = self._waiting.popleft()
            if read.replica.log.stop_reason is not None:
                read.lost(NotLeader("the replica has left this node"))  # its data may be gone
            elif read.is_wanted:
                reads.append(read)
                jobs.append(read.job())
                page_count += len(jobs[-1].pages)
        if not reads:
            self._trips -= 1
            return
        if self._waiting:
            self._begin_soon()
        self._running.append(reads)
        expected = round(page_count * self.records_per_page)
        reading = self._store.read_records(
            lambda engine: _read_pages(engine, jobs), self._count, expected
        )
        reading.addBoth(self._ended, reads)

    def _count(self, results: _Results) -> int:
        pages = [page for each in results if not isinstance(each, Failure) for page in each]
        count = sum(len(page.records) + page.unlisted for page in pages)
        if pages:
            # A moving average. With a smaller divisor, one odd page would sway admission; with a
            # larger one, the estimate would follow a change of the scans later.
            self.records_per_page += (max(1, count / len(pages)) - self.records_per_page) / 4
        return count

    def _ended(self, pages: _Results | Failure, reads: list[PageRead]) -> None:
        self._running.remove(reads)
        results: _Results = [pages] * len(reads) if isinstance(pages, Failure) else pages
        self._waiting.extendleft(reversed(reads[len(results) :]))  # they keep their places
        self._trips -= 1
        if self._waiting:
            self._begin_soon()
        for read, result in zip(reads, results, strict=False):
            if isinstance(result, Failure):
                read.end(result)
            else:
                read.was_read(result)


def _read_pages(engine: Engine, jobs: Sequence[_Job]) -> _Results:
    """Read the pages of the first *jobs* on the store's thread, each job from one view.

    Other reads wait for the thread, so a trip does about the work of one full page. It ends before
    a job of several pages after half a page's records, after a page that was cut short or reaches
    the limits, and at an error. The last result may lack pages. `PageReader._ended` queues the jobs
    without a result again.
    """
    results: _Results = []
    count = size_bytes = 0
    for job in jobs:
        pages: list[ScanPage] = []
        # A job of several pages would probably be cut, and its pages would not be of one moment.
        # The next trip has room for it. A lower threshold would cost more trips. The first job
        # always runs, so that each trip makes progress.
        if results and len(job.pages) > 1 and 2 * count >= RECORDS_MAX:
            break
        try:
            with engine.view(*job.ends) as view:
                for id, wanted, unlocked_at in job.pages:
                    pages.append(page := scan_group(view, id, wanted, unlocked_at))
                    count += len(page.records) + page.unlisted
                    size_bytes += page.data_bytes
                    # A page with more to come but fewer records than wanted has met another limit,
                    # or a lock. It may have cost much more work than its records show.
                    is_cut = page.next_key is not None and len(page.records) < wanted.records_max
                    if is_cut or count >= RECORDS_MAX or size_bytes >= BYTES_MAX:
                        return [*results, pages]
        except KvtwistError as error:
            # Only this job fails. Earlier results stand, and later jobs get another trip.
            return [*results, Failure(error)]
        results.append(pages)
    return results
