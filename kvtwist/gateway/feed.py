"""The latest changes of an external engine, shared by all watchers of a gateway.

While there are watchers, the feed polls the engine, and keeps what it gets in memory. A watcher
that is further behind reads from the engine until it has caught up.

The feed is *stalled* if a poll has failed, or none has reached the engine's latest revision for
`STALL_SECONDS`. Until one does, all watchers get `Unavailable`. They get it at once, because a
client does not count the time for which a request has waited as an outage.

Other keys' writes wake all watchers now and then, as the checkpoints of a node do. So their cursors
stay ahead of the engine's compactions, and they can go on at another gateway.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.state.changes import (
    CHANGE_BYTES,
    CHECKPOINT_STEPS,
    PUT,
    STEPS,
    VALUE_BYTES_MAX,
    Change,
)
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.gateway.engines import DATA, Entry, EntryChange, Forgotten
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.record_bytes import stored_record
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.runtime.waiting import SingleFlight

POLL_SECONDS: Final = 0.05
RETRY_SECONDS: Final = 0.25
"""The pause after a poll that has failed."""
STALL_SECONDS: Final = 5.0
IDLE_SECONDS: Final = 5.0
"""After so long without a watcher, the feed stops, and frees its memory."""
READERS_MAX: Final = 4
"""So many watchers read from the engine at the same time."""
REVISIONS_PER_READ: Final = 1000

Revision: TypeAlias = tuple[int, Sequence[Change]]

_log = Logger(namespace="kvtwist.node")


class ChangeFeed:
    """:param bytes_max: the memory for changes.

    :ivar checkpoint: the revision at the latest checkpoint.
    """

    def __init__(self, reactor: Any, engine: GroupedEngine, bytes_max: int) -> None:
        self._reactor = reactor
        self._engine = engine
        self._bytes_max = bytes_max
        self._known: list[Revision] = []  # without a gap
        self._dropped: int | None = None  # the revision before these
        self._size_bytes = 0
        self._since_checkpoint_bytes = 0
        self.checkpoint = 0
        self._waiting: dict[Deferred[int], tuple[bytes, int]] = {}
        self._behind: dict[Deferred[list[Revision]], None] = {}  # an ordered set
        self._polling: Deferred[None] | None = None
        self._wanted_seconds = 0.0
        self._why_stalled = ""
        self._stall_timer: Any = None
        self._is_stopped = False
        self._reading = SingleFlight[list[Revision]]()
        self._turns = Semaphore(READERS_MAX)

    def stop(self) -> None:
        self._is_stopped = True
        if self._polling is not None:
            self._polling.cancel()

    async def read(self, first: int, is_known: bool) -> Sequence[Revision]:
        """Revision *first*, and some of the later ones if there are any.

        :param is_known: whether the changes of *first* may be left out.
        :raises Forgotten: when they are gone.
        :raises Unavailable: when the feed is stalled.
        """
        self.want()
        if is_known and first == self._dropped:
            return [(first, ()), *self._known[:REVISIONS_PER_READ]]
        at = bisect_left(self._known, first, key=lambda each: each[0])
        if at < len(self._known) and self._known[at][0] == first:
            return self._known[at : at + REVISIONS_PER_READ]
        reading = self._reading.run(first, lambda: self._read_engine(first))
        self._behind[reading] = None
        try:
            return await reading
        except CancelledError:
            self._check()
            raise
        finally:
            del self._behind[reading]

    async def _read_engine(self, first: int) -> list[Revision]:
        async with self._turns:
            return _revisions((await self._engine.changes(first)).revisions)

    def wait(self, prefix: bytes, revision: int) -> Deferred[int]:
        """Wait until a key with this prefix may have changed after *revision*, until a
        checkpoint, or until cancelled.

        Fires with the revision up to which none has. Fails when the feed stalls.

        :raises Unavailable: when it is stalled.
        """
        self.want()
        waiting: Deferred[int] = Deferred(self._wake)
        self._waiting[waiting] = prefix, revision
        return waiting

    def want(self) -> None:
        """A watcher is here. Also one that is refused keeps the feed polling.

        :raises Unavailable: when it is stalled.
        """
        if self._is_stopped:
            raise Unavailable("this gateway is stopping")
        self._wanted_seconds = self._reactor.seconds()
        if self._polling is None:
            self._confirm()
            polling = self._polling = Deferred.fromCoroutine(self._poll())
            polling.addBoth(self._polled)
        self._check()

    def _check(self) -> None:
        if self._why_stalled:
            raise Unavailable(self._why_stalled)

    def _wake(self, waiting: Deferred[int]) -> None:
        if waiting in self._waiting:  # the callback of another one may have cancelled it
            self._wanted_seconds = self._reactor.seconds()
            waiting.callback(self._waiting.pop(waiting)[1])

    async def _poll(self) -> None:
        pause_seconds = POLL_SECONDS
        while self._is_wanted and not self._is_stopped:
            await deferLater(self._reactor, pause_seconds)
            try:
                pause_seconds = POLL_SECONDS if await self._read_on() else 0
            except Forgotten:  # each watcher finds out whether that holds for it, too
                pause_seconds = RETRY_SECONDS
                self._clear()
                for waiting in tuple(self._waiting):
                    self._wake(waiting)
            except KvtwistError as error:
                pause_seconds = RETRY_SECONDS
                self._stall(str(error))

    @property
    def _is_wanted(self) -> bool:
        is_recent = self._reactor.seconds() < self._wanted_seconds + IDLE_SECONDS
        return bool(is_recent or self._waiting or self._behind)

    async def _read_on(self) -> bool:
        """Return whether the feed is up to date."""
        last = self._known[-1][0] if self._known else self._dropped
        first = await self._engine.revision() if last is None else last
        page = await self._engine.changes(first)
        if page.is_complete:
            self._confirm()
        self._add(first, _revisions(page.revisions[last is not None :]))
        return page.is_complete

    def _polled(self, result: Failure | None) -> None:
        if result is not None and not self._is_stopped:
            _log.failure("a bug: the feed of changes has failed", result)
        self._stall("the gateway has stopped reading changes")  # until a watcher starts it again
        self._polling = None
        self._clear()

    def _confirm(self) -> None:
        self._stop_timer()
        why = f"the gateway has been behind the changes of {self._engine.name} for seconds"
        self._stall_timer = self._reactor.callLater(STALL_SECONDS, self._stall, why)
        self._why_stalled = ""

    def _stop_timer(self) -> None:
        if self._stall_timer is not None and self._stall_timer.active():
            self._stall_timer.cancel()

    def _stall(self, why: str) -> None:
        self._stop_timer()
        self._why_stalled = why
        if self._waiting or self._behind:  # they will ask again
            self._wanted_seconds = self._reactor.seconds()
        waiting, self._waiting = self._waiting, {}
        for each in waiting:
            if not each.called:
                each.errback(Unavailable(why))
        for reading in tuple(self._behind):
            reading.cancel()

    def _add(self, first: int, new: Sequence[Revision]) -> None:
        """Keep the revisions that a poll from *first* on has brought, and wake the watchers that
        they concern. The others are further on now."""
        last = new[-1][0] if new else first
        self._known += new
        size_bytes = sum(map(_size_of, new))
        self._size_bytes += size_bytes
        self._since_checkpoint_bytes += size_bytes
        keys = sorted(key for at, changes in new if at > first for _, _, key, _ in changes)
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
        while self._size_bytes > self._bytes_max:
            self._size_bytes -= _size_of(self._known[count])
            self._dropped = self._known[count][0]
            count += 1
        del self._known[:count]

    def _clear(self) -> None:
        self._known, self._dropped, self._size_bytes = [], None, 0


def _revisions(found: Sequence[tuple[int, Sequence[EntryChange]]]) -> list[Revision]:
    return [
        (revision, [change for each in changes if (change := _change(revision, each))])
        for revision, changes in found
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
