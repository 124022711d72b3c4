"""The latest changes of an external engine, shared by all watchers of a gateway.

While watchers wait, the feed polls the engine, and keeps what it gets in memory. A watcher that is
further behind reads from the engine until it has caught up.

Other keys' writes wake all watchers now and then, as the checkpoints of a node do. So their cursors
stay ahead of the engine's compactions, and they can go on at another gateway.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvtwist.core.state.changes import (
    CHANGE_BYTES,
    CHECKPOINT_STEPS,
    PUT,
    STEPS,
    VALUE_BYTES_MAX,
    Change,
)
from kvtwist.node.external.record_bytes import stored_record
from kvtwist.semaphore import Semaphore
from kvtwist.storage.external import DATA, ChangePage, Entry, EntryChange, Forgotten
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.storage.external.shared_work import SharedWork

POLL_SECONDS: Final = 0.05
IDLE_SECONDS: Final = 5.0
"""After so long without a watcher, catching up is of no use."""
READERS_MAX: Final = 4
"""So many watchers read from the engine at the same time."""
REVISIONS_PER_READ: Final = 1000

Revision: TypeAlias = tuple[int, Sequence[Change]]


class ChangeFeed:
    """:param bytes_max: the memory for changes.

    :ivar checkpoint: the revision at the latest checkpoint.
    """

    def __init__(self, reactor: Any, engine: GroupedEngine, bytes_max: int) -> None:
        self._reactor = reactor
        self._engine = engine
        self._bytes_max = bytes_max
        self._known: list[Revision] = []  # without a gap
        self._size_bytes = 0
        self._since_checkpoint_bytes = 0
        self.checkpoint = 0
        self._waiting: dict[Deferred[int], tuple[bytes, int]] = {}
        self._polling: Deferred[None] | None = None
        self._polled_seconds = 0.0
        self._reading = SharedWork[ChangePage]()
        self._turns = Semaphore(READERS_MAX)

    def stop(self) -> None:
        if self._polling is not None:
            self._polling.cancel()

    async def read(self, first: int) -> Sequence[Revision]:
        """Revision *first*, and some of the later ones if there are any.

        :raises Forgotten: when they are gone.
        """
        at = bisect_left(self._known, first, key=lambda each: each[0])
        if at < len(self._known) and self._known[at][0] == first:
            return self._known[at : at + REVISIONS_PER_READ]
        return _revisions(await self._reading.run(first, lambda: self._read_engine(first)))

    async def _read_engine(self, first: int) -> ChangePage:
        async with self._turns:
            return await self._engine.changes(first)

    def wait(self, prefix: bytes, revision: int) -> Deferred[int]:
        """Wait until a key with this prefix may have changed after *revision*, until a
        checkpoint, or until cancelled.

        Fires with the revision up to which none has. Fails if the engine does.
        """
        if self._polling is None and self._reactor.seconds() > self._polled_seconds + IDLE_SECONDS:
            self._clear()
        waiting: Deferred[int] = Deferred(self._wake)
        self._waiting[waiting] = prefix, revision
        if self._polling is None:
            polling = self._polling = Deferred.fromCoroutine(self._poll())
            polling.addBoth(self._polled)
        return waiting

    def _wake(self, waiting: Deferred[int]) -> None:
        if waiting in self._waiting:  # the callback of another one may have cancelled it
            waiting.callback(self._waiting.pop(waiting)[1])

    async def _poll(self) -> None:
        is_complete = True
        while self._waiting:
            await deferLater(self._reactor, POLL_SECONDS if is_complete else 0, lambda: None)
            waited_for = (revision for _, revision in self._waiting.values())
            last = self._known[-1][0] if self._known else max(waited_for, default=None)
            if last is None:
                return
            try:
                page = await self._engine.changes(last)
            except Forgotten:  # each watcher finds out whether that holds for it, too
                self._clear()
                for waiting in tuple(self._waiting):
                    self._wake(waiting)
            else:
                is_complete = page.is_complete
                self._add(_revisions(page))

    def _polled(self, result: Failure | None) -> None:
        self._polling, self._polled_seconds = None, self._reactor.seconds()
        if result is not None:
            waiting, self._waiting = self._waiting, {}
            for each in waiting:
                if not each.called:
                    each.errback(result)

    def _add(self, revisions: Sequence[Revision]) -> None:
        """Keep them, and wake the watchers that they concern. The others are further on now."""
        first, last = revisions[0][0], revisions[-1][0]
        new = revisions[bool(self._known) :]
        self._known += new
        size_bytes = sum(map(_size_of, new))
        self._size_bytes += size_bytes
        self._since_checkpoint_bytes += size_bytes
        keys = sorted(key for _, changes in revisions[1:] for _, _, key, _ in changes)
        woken = []
        for waiting, (prefix, revision) in self._waiting.items():
            at = bisect_left(keys, prefix)
            if revision == first and not (at < len(keys) and keys[at].startswith(prefix)):
                self._waiting[waiting] = prefix, last
            elif revision < last:
                woken.append(waiting)
        if self._since_checkpoint_bytes > self._bytes_max * CHECKPOINT_STEPS // STEPS:
            self._since_checkpoint_bytes, self.checkpoint, woken = 0, last, [*self._waiting]
        for waiting in woken:
            self._wake(waiting)
        count = 0
        while self._size_bytes > self._bytes_max and count < len(self._known) - 1:
            self._size_bytes -= _size_of(self._known[count])
            count += 1
        del self._known[:count]

    def _clear(self) -> None:
        self._known, self._size_bytes = [], 0


def _revisions(page: ChangePage) -> list[Revision]:
    return [
        (revision, [change for each in changes if (change := _change(revision, each))])
        for revision, changes in page.revisions
    ]


def _change(revision: int, change: EntryChange) -> Change | None:
    """``None`` for a touch, which keeps the version. If its data is left out, the client finds that
    out when it reads the key."""
    kind, key, value = change
    if kind == PUT and value is not None:
        value, version, _ = stored_record(Entry(value, revision))
        if version != revision:
            return None
    is_long = value is not None and len(value) > VALUE_BYTES_MAX
    return revision, kind, key[len(DATA) :], None if is_long else value


def _size_of(revision: Revision) -> int:
    sizes = (CHANGE_BYTES + len(key) + len(value or b"") for _, _, key, value in revision[1])
    return CHANGE_BYTES + sum(sizes)
