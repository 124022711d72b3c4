"""Answers GET: at once, or when the index is no longer that of the request.

A query blocks while the two are *equal*, not while ours is lower: a restore can take it back.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.client import Record
from kvtwist.errors import Overloaded, Unavailable
from kvtwist.proxies.common.reads import Reads
from kvtwist.proxies.http.consul import replies
from kvtwist.proxies.http.consul.indexes import EMPTY_INDEX
from kvtwist.proxies.http.consul.layout import entry_of
from kvtwist.proxies.http.consul.listing_cache import ListingCache, Wanted
from kvtwist.proxies.http.consul.query_wakeups import Alarm, Alarms, Subject, ring
from kvtwist.proxies.http.consul.replies import Form
from kvtwist.proxies.http.consul.shared_reads import Groups
from kvtwist.proxies.http.consul.store import Store
from kvtwist.proxies.http.consul.verbs import UNKNOWN_INDEX, Entry
from kvtwist.proxies.http.messages import Response

JITTER_PART: Final = 1 / 16
"""As in Consul, a wait is longer by up to this part, so that a herd spreads."""
PAUSE_SECONDS: Final = 1.0
"""Before another read in an outage. And before the answer to an index that cannot be ours, so that
no client spins."""


class Query(NamedTuple):
    """Equal queries share a read and its response."""

    subject: Subject
    form: Form
    is_stale: bool = False


class _State(NamedTuple):
    """:ivar number: the index; 0 if the key is absent."""

    response: Response
    number: int
    holders: list[Subject]

    def index_for(self, known: int) -> int:
        """Absence has an odd index, which is not lower than the one that the client knows."""
        return self.number or known | 1

    def answer(self, known: int = 0) -> Response:
        return replies.with_index(self.response, self.index_for(known))


class Queries:
    """:ivar waiters: the number of those that block."""

    def __init__(self, store: Store) -> None:
        self.waiters = 0
        self._store = store
        self._alarms = Alarms(store)
        seconds = store.settings.timeout_seconds
        self._keys = Groups[Query, _State](store.reactor, self._get, seconds)
        self._listing_cache = ListingCache(store)
        self._reads = Reads(store.reactor, store.client)
        self._is_stopped = False

    def stop(self) -> None:
        self._is_stopped = True
        self._alarms.stop()

    def answer(self, query: Query, known: int, wait_seconds: float) -> Deferred[Response]:
        """:param known: 0 does not block."""
        if not known:
            key, is_prefix = query.subject
            if not is_prefix and key in self._store.plain:
                return self._reads.get(key).addCallback(self._if_plain, query)
            return self._read(query).addCallback(_State.answer)
        if self.waiters >= (limit := self._store.settings.waiters_max):
            raise Overloaded(f"the proxy has --waiters-max={limit} blocking queries already")
        return Deferred.fromCoroutine(self._counted(query, known, wait_seconds))

    def _if_plain(self, record: Record | None, query: Query) -> Response | Deferred[Response]:
        entry = record and entry_of(query.subject.key, record, None)
        if entry and self._store.plain.confirms(entry):
            return self._state(query, entry).answer()
        return self._read(query).addCallback(_State.answer)

    async def _counted(self, query: Query, known: int, wait_seconds: float) -> Response:
        self.waiters += 1
        try:
            wait_seconds *= 1 + JITTER_PART * self._store.random()
            state = await self._changed(query, known, self._store.seconds() + wait_seconds)
            return (state or await self._read_after(query, known)).answer(known)
        finally:
            self.waiters -= 1

    async def _changed(self, query: Query, known: int, end: float) -> _State | None:
        """``None`` when it is time to answer in any case."""
        now, holders = self._store.seconds, list[Subject]()
        while now() < end and not self._is_stopped:
            with self._alarms.set([query.subject, *holders]) as alarm:
                state, until = None, end
                try:
                    state = await self._read_after(query, known)
                except Unavailable, Overloaded:
                    if now() >= end or self._is_stopped:
                        raise
                if state is None:
                    until = now() + PAUSE_SECONDS * (1 + self._store.random())
                elif _is_foreign(query, state, known):
                    end = min(end, now() + PAUSE_SECONDS)
                elif state.index_for(known) != known:
                    return state
                elif state.holders != holders:  # one may have died before its alarm is set
                    holders = state.holders
                    continue
                del state  # it can be large
                await self._sleep(alarm, min(until, end))
        return None

    async def _sleep(self, alarm: Alarm, end: float) -> None:
        timer = self._store.reactor.callLater(max(0, end - self._store.seconds()), ring, alarm)
        try:
            await alarm
        finally:
            if timer.active():
                timer.cancel()

    async def _read_after(self, query: Query, known: int) -> _State:
        """Read for a blocking query. Its index must not fall because a record has expired."""
        state = await self._read(query, is_blocking=True)
        if query.subject.is_prefix and state.number == EMPTY_INDEX < known:
            return await self._read(query, is_blocking=True, stores_index=True)
        return state

    def _read(
        self, query: Query, is_blocking: bool = False, stores_index: bool = False
    ) -> Deferred[_State]:
        (key, is_prefix), form, is_stale = query
        if not is_prefix:
            return self._keys.run(query, query)
        listing = self._listing_cache.read(Wanted(key, form, is_stale, stores_index), is_blocking)
        return listing.addCallback(lambda listed: self._state_of(*listed))

    async def _get(self, queries: list[Query]) -> list[_State]:
        query, key = queries[0], queries[0].subject.key
        entry = (await self._store.read((key,), self._store.deadline())).entries[key]
        return [self._state(query, entry)] * len(queries)

    def _state(self, query: Query, entry: Entry | None) -> _State:
        response = replies.found(query.form, entry, self._store.layout.prefix)
        session = entry.extras.session if entry else ""
        return self._state_of(response, entry.index if entry else 0, [session] if session else [])

    def _state_of(self, response: Response, index: int, sessions: list[str]) -> _State:
        holders = [Subject(self._store.layout.session(each)) for each in sessions]
        return _State(response, index, holders)


def _is_foreign(query: Query, state: _State, known: int) -> bool:
    is_of_a_key = known % 2 == 0 and known != EMPTY_INDEX
    if query.subject.is_prefix and (is_of_a_key or state.number == UNKNOWN_INDEX):
        return True
    return state.index_for(known) < known
