"""Reads ranges of keys at a leader: pages from the store, and the state for a snapshot's round."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.range_changes import in_doubt, is_due
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, KeyRange, ScanPage, ScanRange
from kvtwist.errors import KvtwistError, NotLeader
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.replication.multiraft import MultiRaft
from kvtwist.node.replication.replica import Replica
from kvtwist.storage.engine import Engine
from kvtwist.storage.layout import TRANSACTION, group_key
from kvtwist.storage.states import scan_end, scan_group
from kvtwist.storage.store import Store

PAGES_PER_JOB_MAX = 32


class _Wanted(NamedTuple):
    replica: Replica
    keys: ScanRange
    page: Deferred[ScanPage]


class PageReader:
    """Small pages share a trip to the store's thread, which costs more than they do."""

    def __init__(self, reactor: Any, store: Store, replicas: MultiRaft) -> None:
        self._reactor = reactor
        self._store = store
        self._replicas = replicas
        self._waiting: deque[_Wanted] = deque()
        self._jobs = 0

    async def scan(self, replica: Replica, wanted: ScanRange) -> FoundPage:
        """`kvtwist.node.partitions.interface.Partitions.scan`."""
        await replica.when_saved()
        page = await self._read(replica, wanted)
        if page.has_expired(replica.stamp_ms()) and await replica.advance_time():
            # It is read again, because an entry before the `Advance` may have been a touch.
            await replica.applied_is_saved()
            page = await self._read(replica, wanted)
        return page.found_at(replica.stamp_ms())

    def _read(self, replica: Replica, keys: ScanRange) -> Deferred[ScanPage]:
        wanted = _Wanted(replica, keys, Deferred())
        if not self._waiting:
            self._begin_soon()
        self._waiting.append(wanted)
        return wanted.page

    def _begin_soon(self) -> None:
        """After this turn, in which more pages may be confirmed."""
        if self._jobs < PAGES_AT_ONCE:
            self._jobs += 1
            self._reactor.callLater(0, self._begin)

    def _begin(self) -> None:
        job: list[_Wanted] = []
        while self._waiting and len(job) < PAGES_PER_JOB_MAX:
            each = self._waiting.popleft()
            if self._replicas.all().get(each.replica.group) is each.replica:
                job += [] if each.page.called else [each]
            elif not each.page.called:  # its data may be gone
                each.page.errback(NotLeader("the replica has left this node"))
        if not job:
            self._jobs -= 1
            return
        if self._waiting:
            self._begin_soon()
        wanted = [(each.replica.group, each.keys) for each in job]
        self._store.read(lambda engine: _read_pages(engine, wanted)).addBoth(self._ended, job)

    def _ended(self, pages: list[ScanPage | Failure] | Failure, job: list[_Wanted]) -> None:
        results = [pages] * len(job) if isinstance(pages, Failure) else pages
        self._waiting.extend(job[len(results) :])
        self._jobs -= 1
        if self._waiting:
            self._begin_soon()
        for each, result in zip(job, results, strict=False):
            if not each.page.called:  # it is called if it was cancelled
                each.page.callback(result)


def _read_pages(
    engine: Engine, wanted: Sequence[tuple[int, ScanRange]]
) -> list[ScanPage | Failure]:
    """The first of these pages, up to the work of a full one: other reads wait for the thread."""
    pages: list[ScanPage | Failure] = []
    count = size_bytes = 0
    for group, keys in wanted:
        try:
            ends = scan_end(engine, group, keys), group_key(TRANSACTION, group + 1)
            with engine.view(*ends) as view:
                page = scan_group(view, group, keys)
        except KvtwistError as error:
            return [*pages, Failure(error)]
        pages.append(page)
        count += len(page.records)
        size_bytes += sum([len(record[0]) for _, record in page.records])
        is_cut = page.next_key is not None and len(page.records) < keys.records_max
        if is_cut or count >= RECORDS_MAX or size_bytes >= BYTES_MAX:
            break
    return pages


async def settled(replica: Replica, ranges: Sequence[KeyRange], advances: bool) -> StateMachine:
    """`kvtwist.node.partitions.interface.Watchable.settled`.

    It passes the intents that come after the barrier: they were undecided when the request began.
    """
    await replica.catch_up()
    index = replica.applied_index
    if advances and is_due(replica.applier.machine, ranges, replica.stamp_ms()):
        await replica.advance_time()
    while lock := in_doubt(replica.applier.machine, ranges, index):
        if replica.stop_reason is not None:
            raise NotLeader(str(replica.stop_reason))
        ended: Deferred[KvtwistError | None] = Deferred()
        replica.lock_waits.wait(lock, ended.callback)
        if error := await ended:
            raise error
    return replica.applier.machine


def read_applied(replica: Replica, key: bytes) -> Deferred[FoundRecord | None]:
    """A stale read, unless the record has expired under a lock: its holder may still touch it."""

    def checked(found: FoundRecord | None) -> Any:
        return replica.read(key) if found is None and key in replica.transactions.locks else found

    return replica.read(key, is_stale=True).addCallback(checked)
