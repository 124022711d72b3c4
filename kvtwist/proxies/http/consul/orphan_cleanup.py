"""Settles the keys of dead sessions that no HTTP client reads, for the sake of native readers.

It also removes void sidecars. No reply depends on it. Sessions end by their TTL (`sessions`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from kvtwist.errors import KvtwistError, Refused, VersionMismatch
from kvtwist.proxies.http.consul.layout import unpack
from kvtwist.proxies.http.consul.store import Store

PAUSE_SECONDS: Final = 60.0
PAGE_KEYS: Final = 1000
"""After each pause."""


async def sweep(store: Store) -> None:
    """Until it is cancelled."""
    start = b""
    with suppress(CancelledError):
        while True:
            await deferLater(store.reactor, PAUSE_SECONDS)
            with suppress(KvtwistError):
                start = await _sweep_page(store, start)


async def _sweep_page(store: Store, start: bytes) -> bytes:
    client, layout = store.client, store.layout
    scan = client.scan(layout.sidecars + layout.prefix, start=start, limit=PAGE_KEYS)
    page = [(layout.key_of(each.key), each) async for each in scan]
    if not page:
        return b""
    values = await client.observe([key for key, _ in page])
    holders = {key: name for key, each in page if (name := unpack(each.value).session)}
    alive = await client.get_many(map(layout.session, holders.values()))
    for key, sidecar in page:
        with suppress(VersionMismatch, Refused):
            if not 0 < values[key].version <= sidecar.version:
                await client.delete(sidecar.key, version=sidecar.version)
            elif key in holders and not alive[layout.session(holders[key])]:
                await store.read([key], store.deadline())
    return page[-1][1].key + b"\0" if len(page) == PAGE_KEYS else b""
