"""The key browser of the dashboard: one page of keys, as JSON.

It is here and not in `kvtwist.web`, so that no node can serve it.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any, Final

from kvtwist.cli.local.proxies import HTTP
from kvtwist.client import Client
from kvtwist.client.queues.model.layout import MARK, prefix_of
from kvtwist.client.records import Record
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.state.cleanup import HOLDER
from kvtwist.core.state.scan import after_prefix
from kvtwist.proxies.http.consul.layout import Layout, entry_of
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.web.posts import shown

KEYS_MAX: Final = 20
READ_BYTES_MAX: Final = 8 << 20
"""Nodes send only whole values. So a page ends early when its values have so many bytes."""

_LAYOUTS: Final = [
    Layout(each, Settings().meta_prefix) for each in (b"", HTTP.tagged_prefix.encode())
]
"""The key layouts that the HTTP proxy of ``kvcli local`` can have."""


async def page_of_keys(client: Client, prefix: bytes, start: bytes) -> dict[str, Any]:
    """The keys with *prefix*, from *start* on. `docs/internals/events.md` lists the fields.

    :raises KvtwistError: when a partition that may have such keys is unavailable.
    """
    keys = await _keys(client, prefix, start)
    rows: list[dict[str, Any]] = []
    read_bytes = 0
    for number, key in enumerate(keys):
        if number == KEYS_MAX or read_bytes >= READ_BYTES_MAX:
            return {"keys": rows, "next": key.hex()}
        if (record := await client.get(key)) is not None:
            read_bytes += len(record.value)
            holder = _process(record) or await _session(client, key, record)
            rows.append(_row(key, record, holder))
    return {"keys": rows, "next": None}


async def _keys(client: Client, prefix: bytes, start: bytes | None) -> list[bytes]:
    """One more than a page. It jumps over the keys of queues, unless *prefix* asks for them."""
    has_queues = MARK in prefix or prefix.startswith(INDEX_PREFIX)
    keys: list[bytes] = []
    while start is not None:
        scan = client.scan(
            prefix, start=start or None, limit=KEYS_MAX + 1 - len(keys), keys_only=True
        )
        start = None
        for key in [item.key async for item in scan]:
            hidden = INDEX_PREFIX if key.startswith(INDEX_PREFIX) else prefix_of(key)
            if hidden and not has_queues:
                start = after_prefix(hidden)
                break
            keys.append(key)
    return keys


def _row(key: bytes, record: Record, holder: str | None) -> dict[str, Any]:
    return {
        "key": shown(key, len(key)),
        "value": shown(record.value),
        "version": str(record.version),  # JavaScript's numbers have only 53 bits
        "ttl_seconds": record.ttl_seconds,
        "holder": holder,
    }


def _process(record: Record) -> str | None:
    """Who has this native lock."""
    found = HOLDER.fullmatch(record.value)
    if found is None or record.ttl_seconds is None:
        return None
    return f"process {int(found[2])} on {found[1].decode(errors='replace')}"


async def _session(client: Client, key: bytes, record: Record) -> str | None:
    """The live session that has acquired *key* over HTTP."""
    for layout in _LAYOUTS:
        if key.startswith(layout.prefix) and (sidecar := layout.sidecar(key)):
            # Any client can write these records.
            with suppress(ValueError, LookupError, TypeError, RecursionError):
                name = entry_of(key, record, await client.get(sidecar)).extras.session[:36]
                if name and (session := await client.get(layout.session(name))):
                    return f"session {name} {json.loads(session.value)['Name']:.100}".rstrip()
    return None
