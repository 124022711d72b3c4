"""The keys of a prefix at one moment, and their index.

A scan is no snapshot. So a second scan has to find the same versions. If it does not, the keys are
read atomically, and a further scan has to find no others.

Versions of different partitions cannot be compared, and a deleted key has none. So the index comes
from a record with a hash of the listing, which whoever finds another hash replaces. All proxies
then agree, the index grows with deletions too, and writes to other keys do not change it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from kvtwist.client import Client, Item, Scan
from kvtwist.errors import (
    DiskFull,
    Forbidden,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
    VersionMismatch,
)
from kvtwist.http.consul.layout import entry_of
from kvtwist.http.consul.store import KEYS_MAX, Store, together
from kvtwist.http.consul.verbs import UNKNOWN_INDEX, Entry

ENTRY_BYTES: Final = 256
"""A key counts so much more than its name and value."""
VIEW_TTL_SECONDS: Final = 24 * 3600
RESTLESS: Final = (
    "the keys of this prefix kept changing: ask with ?stale for a listing that is not of one moment"
)


async def snapshot(store: Store, prefix: bytes, deadline: float) -> list[Entry]:
    while True:
        entries, _ = await _settled(store, prefix, deadline)
        first = {each.key: each.index // 2 for each in entries}
        again = await _versions(store, prefix, deadline)
        if again == first:
            return entries
        with suppress(TooLarge):
            return await _read(store, prefix, {*first, *again}, deadline)
        store.check_time(deadline, RESTLESS)


async def stale(store: Store, prefix: bytes, deadline: float) -> list[Entry]:
    """Each key may be of another moment."""
    before = await _sidecars(store, prefix, deadline)
    entries, after = await _settled(store, prefix, deadline)
    found: dict[bytes, Entry | None] = {each.key: each for each in entries}

    async def read_again(key: bytes) -> None:  # its value may be that of either sidecar
        found.update((await store.read([key], deadline)).entries)

    await together(read_again(key) for key in found if before.get(key) != after.get(key))
    return [*filter(None, found.values())]


async def names(store: Store, prefix: bytes, deadline: float) -> list[Entry]:
    """Without values, and not of one moment."""
    return (await _settled(store, prefix, deadline, keys_only=True))[0]


async def _settled(
    store: Store, prefix: bytes, deadline: float, keys_only: bool = False
) -> tuple[list[Entry], dict[bytes, Item]]:
    """Also returns the sidecars, which are read after the values."""
    while True:
        items = await scan(store, prefix, deadline, keys_only)
        sidecars = await _sidecars(store, prefix, deadline) if items else {}
        entries = [entry_of(each.key, each, sidecars.get(each.key)) for each in items]
        if not await store.settle(entries, deadline):
            return entries, sidecars


async def _sidecars(store: Store, prefix: bytes, deadline: float) -> dict[bytes, Item]:
    found = await scan(store, store.layout.sidecars + prefix, deadline)
    return {store.layout.key_of(each.key): each for each in found}


async def _versions(store: Store, prefix: bytes, deadline: float) -> dict[bytes, int]:
    return {each.key: each.version for each in await scan(store, prefix, deadline, keys_only=True)}


async def _read(store: Store, prefix: bytes, keys: set[bytes], deadline: float) -> list[Entry]:
    while len(keys) <= KEYS_MAX:
        store.check_time(deadline, RESTLESS)
        entries = (await store.read(sorted(keys), deadline)).entries
        later = {*await _versions(store, prefix, deadline)}
        if later <= keys:
            return [*filter(None, entries.values())]
        keys |= later
    raise TooLarge("too many keys for an atomic read")


async def scan(store: Store, prefix: bytes, deadline: float, keys_only: bool = False) -> list[Item]:
    """:raises TooLarge: as soon as they are over the limit."""
    items, size_bytes, limit = [], 0, store.settings.listing_bytes_max
    client = store.within(deadline)
    for found in _visible(store, client, prefix, prefix, keys_only):
        async for item in found:
            items.append(item)
            size_bytes += len(item.key) + len(item.value) + ENTRY_BYTES
            if size_bytes > limit:
                await found.aclose()
                raise TooLarge(
                    f"the listing is over --listing-bytes-max={limit}: use a longer prefix"
                )
    return items


async def keys_from(store: Store, prefix: bytes, start: bytes, limit: int) -> list[bytes]:
    scans = _visible(store, store.client, prefix, start, True, limit)
    return [each.key for found in scans async for each in found][:limit]


def _visible(
    store: Store,
    client: Client,
    prefix: bytes,
    start: bytes,
    keys_only: bool,
    limit: int | None = None,
) -> Iterator[Scan]:
    """Scans around the proxy's own records, unless *prefix* is among them."""
    hidden = store.layout.hidden
    ranges: Iterable[tuple[bytes, bytes | None]] = [(start, None)]
    if hidden.startswith(prefix):
        ranges = [(start, hidden)] if start < hidden else []
        ranges = [*ranges, (max(start, hidden + b"\xff"), None)]
    for first, end in ranges:
        yield client.scan(prefix, start=first, end=end, keys_only=keys_only, limit=limit)


async def index_of(store: Store, prefix: bytes, entries: Sequence[Entry], deadline: float) -> int:
    """It is odd. `UNKNOWN_INDEX` if the proxy cannot write."""
    digest = blake2b(digest_size=16)
    for each in entries:
        digest.update(b"%d %d %s" % (each.index, len(each.key), each.key))
    try:
        return (
            2 * await _version_with(store, store.layout.view(prefix), digest.digest(), deadline) + 1
        )
    except (DiskFull, Forbidden):
        return UNKNOWN_INDEX
    except OutcomeUnknown as error:
        raise Unavailable("the write of the listing's index got no answer") from error


async def _version_with(store: Store, key: bytes, digest: bytes, deadline: float) -> int:
    """An older listing may replace a newer one. That costs only another index for the next."""
    record = await store.within(deadline).get(key)
    if record is not None and record.value == digest:
        return record.version
    try:
        return await store.within(deadline).compare_and_set(
            key, digest, record.version if record else 0, ttl_seconds=VIEW_TTL_SECONDS
        )
    except VersionMismatch as other:
        if other.value == digest:
            return other.version
    return await store.within(deadline).put(key, digest, ttl_seconds=VIEW_TTL_SECONDS)
