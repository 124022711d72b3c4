"""The index of a listing: odd or `EMPTY_INDEX`, and `UNKNOWN_INDEX` if the proxy cannot write.

Versions of different partitions cannot be compared, and a deleted key has none. So the index comes
from a record with a hash of the listing, which whoever finds another hash replaces. All proxies
then agree, the index grows with deletions too, and writes to other keys do not change it.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Final

from kvtwist.client import Record
from kvtwist.errors import DiskFull, Forbidden, OutcomeUnknown, Unavailable, VersionMismatch
from kvtwist.proxies.http.consul.store import Store
from kvtwist.proxies.http.consul.verbs import UNKNOWN_INDEX

VIEW_TTL_SECONDS: Final = 24 * 3600
EMPTY_INDEX: Final = 2
"""The index of a listing that has neither keys nor a record, so that reading it writes nothing.
Every record gives a higher one."""
_DIGEST_BYTES: Final = 16


def new_hash(lines: bytes = b"") -> blake2b:
    """The hash of a listing is that of a `line_of` each key."""
    return blake2b(lines, digest_size=_DIGEST_BYTES)


def line_of(key: bytes, index: int) -> bytes:
    return b"%d %d %s" % (index, len(key), key)


async def index_of(
    store: Store,
    key: bytes,
    digest: bytes,
    deadline: float,
    needs_record: bool,
    rises: bool = False,
) -> int:
    """From the version of the record *key*. An older listing may replace a newer one there. That
    costs only another index for the next.

    :param needs_record: if not, a missing record gives `EMPTY_INDEX`.
    :param rises: also if the record has this hash.
    """
    with suppress(DiskFull, Forbidden), _as_outage():
        if not rises:
            record = await store.within(deadline).get(key)
            if record is None and not needs_record:
                return EMPTY_INDEX
            if record is not None and record.value == digest:
                return 2 * record.version + 1
            try:
                return 2 * await _replace(store, key, digest, record, deadline) + 1
            except VersionMismatch as other:
                if other.value == digest:
                    return 2 * other.version + 1
        return 2 * await store.within(deadline).put(key, digest, ttl_seconds=VIEW_TTL_SECONDS) + 1
    return UNKNOWN_INDEX


async def exact_index(
    store: Store, prefix: bytes, digest: bytes, revision: int, deadline: float, needs_record: bool
) -> int | None:
    """For a listing in one partition, from a *revision* at which it was so: each later write has a
    higher ``ModifyIndex``. The record keeps the first such revision.

    Returns ``None`` if the listing must be read again.
    """
    key, value = store.layout.revision(prefix), digest + revision.to_bytes(8, "big")
    with suppress(DiskFull, Forbidden), _as_outage():
        while True:
            record, first = await store.within(deadline).get(key), 0
            if record is not None:
                first = int.from_bytes(record.value[_DIGEST_BYTES:], "big")
                first *= first < record.version  # or it was imported from another cluster
                if first and record.value[:_DIGEST_BYTES] == digest:
                    return 2 * first + 1
                if revision <= first:  # a later listing is there, or one with other expiries
                    return 2 * revision + 1 if 0 < revision < first else None
            elif revision and not needs_record:
                # At revision 0, the partition's first key would get an index that is not higher.
                return EMPTY_INDEX
            with suppress(VersionMismatch):
                await _replace(store, key, value, record, deadline)
                return 2 * revision + 1 if revision else None
    return UNKNOWN_INDEX


async def _replace(
    store: Store, key: bytes, value: bytes, old: Record | None, deadline: float
) -> int:
    client, version = store.within(deadline), old.version if old else 0
    return await client.compare_and_set(key, value, version, ttl_seconds=VIEW_TTL_SECONDS)


@contextmanager
def _as_outage() -> Iterator[None]:
    try:
        yield
    except OutcomeUnknown as error:
        if isinstance(refusal := error.__cause__, DiskFull | Forbidden):
            # A later attempt was refused. The first one does no harm if it is applied.
            raise refusal from None
        raise Unavailable("the write of the listing's index got no answer") from error
