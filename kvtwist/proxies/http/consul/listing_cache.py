"""Decides when listings are read, and keeps the latest ones.

Small listings never wait for large ones. A listing is small until it turns out not to be. Blocking
queries come last: nobody expects their answers at once.
"""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import TooLarge
from kvtwist.proxies.http.consul.listings import Entries, Listed, Listing, Names
from kvtwist.proxies.http.consul.replies import Form
from kvtwist.proxies.http.consul.shared_reads import Groups
from kvtwist.proxies.http.consul.store import Store

SMALL_BYTES_MAX: Final = 1 << 20
SMALL_AT_ONCE: Final = 32
LARGE_AT_ONCE: Final = 2
"""These bound the memory of listings that are being read."""
KEPT_BYTES_MAX: Final = 64 << 20
KEPT_BYTES: Final = 8 << 10
"""The memory of an empty listing."""


class Wanted(NamedTuple):
    """Equal ones share a read and its response."""

    prefix: bytes
    form: Form
    is_stale: bool
    stores_index: bool


class ListingCache:
    """The listings of one proxy."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._kept: dict[Wanted, Listing] = {}  # the least recently used first
        self._kept_bytes = 0
        limit = store.settings.listing_bytes_max
        self._small = self._groups(min(SMALL_BYTES_MAX, limit), SMALL_AT_ONCE)
        self._large = self._groups(limit, LARGE_AT_ONCE)

    def read(self, wanted: Wanted, is_blocking: bool) -> Deferred[Listed]:

        def as_large(failure: Failure) -> Deferred[Listed]:
            failure.trap(TooLarge)
            return run(self._large)

        def run(groups: Groups[Wanted, Listed]) -> Deferred[Listed]:
            return groups.run(wanted, wanted, is_last=is_blocking)

        kept = self._kept.get(wanted)
        if (kept and kept.size_bytes > SMALL_BYTES_MAX) or self._large.has(wanted):
            return run(self._large)
        return run(self._small).addErrback(as_large)

    def _groups(self, bytes_max: int, at_once: int) -> Groups[Wanted, Listed]:
        store = self._store
        work = partial(self._read, bytes_max)
        return Groups(store.reactor, work, store.settings.timeout_seconds, at_once)

    async def _read(self, bytes_max: int, jobs: list[Wanted]) -> list[Listed]:
        wanted = jobs[0]
        listing = self._take(wanted) or self._new(*wanted)
        listed = await listing.read(bytes_max)
        self._keep(wanted, listing)
        return [listed] * len(jobs)

    def _new(self, prefix: bytes, form: Form, is_stale: bool, stores_index: bool) -> Listing:
        if form.name == "keys":
            return Names(self._store, prefix, form, stores_index)
        return Entries(self._store, prefix, form, is_stale, stores_index)

    def _take(self, wanted: Wanted) -> Listing | None:
        listing = self._kept.pop(wanted, None)
        if listing is not None:
            self._kept_bytes -= KEPT_BYTES + listing.memory_bytes
        return listing

    def _keep(self, wanted: Wanted, listing: Listing) -> None:
        self._take(wanted)
        if KEPT_BYTES + listing.memory_bytes <= KEPT_BYTES_MAX:
            self._kept[wanted] = listing
            self._kept_bytes += KEPT_BYTES + listing.memory_bytes
        while self._kept_bytes > KEPT_BYTES_MAX:
            self._take(next(iter(self._kept)))
