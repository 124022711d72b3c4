"""The changes of one write, as the table ``kvtwist_change`` has them::

change = kind (1 byte)  length of the key (4)  length of the data, or -1 (4)  key  data
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from struct import Struct
from typing import Final

from kvtwist.core.state.changes import EXPIRED, PUT
from kvtwist.gateway.engines import DATA, EntryChange, NewEntry

DATA_BYTES_MAX: Final = 1024
"""Longer data is left out, so that the database does not write it twice."""

_HEAD: Final = Struct(">BIi")
EXPIRY_OF_KEY: Final = f"""CASE WHEN substring(key FOR {len(DATA)}) = '{DATA.decode()}'
    THEN decode('{EXPIRED:02x}', 'hex') || int4send(length(key)) || int4send(0) || key
    ELSE '' END"""
"""`write_changes` in SQL, for the expiry of a row of ``kvtwist_entry``."""


def write_changes(changes: Mapping[bytes, NewEntry | None], deletion: int) -> bytes:
    """:param deletion: the kind of the changes that delete a key."""
    parts = []
    for key, entry in changes.items():
        if not key.startswith(DATA):
            continue
        if entry is None:
            parts += [_HEAD.pack(deletion, len(key), 0), key]
        elif len(entry.data) > DATA_BYTES_MAX:
            parts += [_HEAD.pack(PUT, len(key), -1), key]
        else:
            parts += [_HEAD.pack(PUT, len(key), len(entry.data)), key, entry.data]
    return b"".join(parts)


def read_changes(log: bytes) -> Iterator[EntryChange]:
    at = 0
    while at < len(log):
        kind, key_bytes, data_bytes = _HEAD.unpack_from(log, at)
        data_at = at + _HEAD.size + key_bytes
        at = data_at + max(0, data_bytes)
        key = log[data_at - key_bytes : data_at]
        yield EntryChange(kind, key, None if data_bytes < 0 else log[data_at:at])
