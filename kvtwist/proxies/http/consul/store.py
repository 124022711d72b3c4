"""Reads and writes keys together with their sidecars.

No process owns the end of a session. Whoever reads a key whose holder is gone *settles* it first:
one batch releases or deletes it, and begins its lock-delay. So no reply shows a dead holder.

A session never comes back. If it exists after a key was read, it did so at that read.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from itertools import islice
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred, DeferredList

from kvtwist.client import Client, Condition, Delete, Get, Put, Record
from kvtwist.errors import ConditionsFailed, ManyFailed, OutcomeUnknown, Unavailable
from kvtwist.proxies.http.consul.last_seen import Hints
from kvtwist.proxies.http.consul.layout import Layout, entry_of, pack
from kvtwist.proxies.http.consul.plain_records import PlainKeys
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.consul.verbs import PLAIN, Entry, Extras

KEYS_MAX: Final = 512
"""With their sidecars, they fit into a transaction."""
AT_ONCE: Final = 64
RESERVE_PART: Final = 0.2
"""No write begins with less of the timeout left: cut short, it would have an unknown outcome."""
_LATE_SECONDS: Final = 0.01

Records: TypeAlias = dict[bytes, Record | None]


class Snapshot(NamedTuple):
    """:ivar records: of the keys, their sidecars and whatever else was read with them."""

    entries: dict[bytes, Entry | None]
    records: Records

    def unchanged(self, key: bytes) -> Condition:
        record = self.records.get(key)
        return Condition(key, 0 if record is None else record.version)


class Store:
    """The cluster. The methods fail with the errors of *client*."""

    def __init__(
        self, reactor: Any, client: Client, settings: Settings, random: Callable[[], float]
    ) -> None:
        self.reactor = reactor
        self.client = client
        self.settings = settings
        self.random = random
        self.layout = Layout(settings.prefix, settings.meta_prefix)
        self.plain = PlainKeys()
        self.hints = Hints()
        self.seconds: Callable[[], float] = reactor.seconds

    def for_reads(self) -> Store:
        """This store with the timeout of reads. The two share what they know of keys."""
        store, seconds = copy(self), self.settings.read_timeout_seconds
        store.client = self.client.with_timeout(seconds)
        store.settings = replace(self.settings, timeout_seconds=seconds)
        return store

    def deadline(self) -> float:
        return self.seconds() + self.settings.timeout_seconds

    def within(self, deadline: float) -> Client:
        left_seconds = deadline - self.seconds()
        if left_seconds > self.settings.timeout_seconds - _LATE_SECONDS:
            return self.client
        return self.client.with_timeout(left_seconds)

    def check_time(self, deadline: float, reason: str) -> None:
        if deadline - self.seconds() < RESERVE_PART * self.settings.timeout_seconds:
            raise Unavailable(reason)

    def note(self, key: bytes, entry: Entry | None) -> None:
        """:param entry: ``None`` if the key is absent, or its index is unknown."""
        self.plain.note(key, entry)
        self.hints.note(key, entry)

    async def read(
        self, keys: Collection[bytes], deadline: float, more: Sequence[bytes] = ()
    ) -> Snapshot:
        """*keys* and the records *more* at one moment, at which all holders were alive."""
        sidecars = [*map(self.layout.sidecar, keys)]
        wanted = [*keys, *filter(None, sidecars), *more]
        while wanted:
            found: Any = await self.within(deadline).transaction(*map(Get, wanted))
            snapshot = entries, records = Snapshot({}, dict(zip(wanted, found, strict=True)))
            for key, sidecar in zip(keys, sidecars, strict=True):
                record = records[key]
                entries[key] = record and entry_of(key, record, records.get(sidecar))
                self.note(key, entries[key])
            if not await self.settle(filter(None, entries.values()), deadline):
                return snapshot
        return Snapshot({}, {})

    async def get_each(self, keys: Iterable[bytes], deadline: float) -> Records:
        try:
            return await self.within(deadline).get_many(keys)
        except ManyFailed as failed:
            raise next(iter(failed.errors.values())) from None

    async def settle(self, entries: Iterable[Entry], deadline: float) -> bool:
        """Returns whether a holder was dead. Then *entries* are out of date."""
        layout = self.layout
        held = [(each, each.extras.session) for each in entries if each.extras.session]
        if not held:
            return False
        alive = await self.get_each([layout.session(name) for _, name in held], deadline)
        dead = [
            (each, layout.grace(name)) for each, name in held if not alive[layout.session(name)]
        ]
        if dead:
            graces = await self.get_each([key for _, key in dead], deadline)
            await together(self._release(each, graces[key], deadline) for each, key in dead)
        return bool(dead)

    async def _release(self, entry: Entry, grace: Record | None, deadline: float) -> None:
        key, _, (flags, lock_index, _, behavior), index = entry
        record = await self.within(deadline).get(key)  # a listing of keys has no values
        if record is None or 2 * record.version != index:
            return
        after = (
            None if behavior == "delete" else Entry(key, record.value, Extras(flags, lock_index))
        )
        operations = self.operations(key, after, has_sidecar=True)
        if grace is not None and grace.ttl_seconds:
            operations.append(Put(self.layout.delay(key), b"", grace.ttl_seconds))
        try:
            with suppress(ConditionsFailed):
                await self.within(deadline).batch(*operations, when=[Condition(key, index // 2)])
        except OutcomeUnknown as error:  # the request itself has done nothing yet
            raise Unavailable("the release of a dead session's lock got no answer") from error

    def operations(self, key: bytes, entry: Entry | None, has_sidecar: bool) -> list[Put | Delete]:
        """What stores *entry*. The key's own operation is the first."""
        own = Delete(key) if entry is None else Put(key, entry.value)
        if entry is not None and entry.extras != PLAIN:
            return [own, Put(self.layout.sidecar(key), pack(entry.extras))]
        return [own, Delete(self.layout.sidecar(key))] if has_sidecar else [own]


async def together(coroutines: Iterator[Any]) -> None:
    """Runs `AT_ONCE` of them at a time, and raises the first error when those have ended."""
    while some := [*map(Deferred.fromCoroutine, islice(coroutines, AT_ONCE))]:
        ends: Any = await DeferredList(some, consumeErrors=True)
        for has_succeeded, result in ends:
            if not has_succeeded:
                result.raiseException()
