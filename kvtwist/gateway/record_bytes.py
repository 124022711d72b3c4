"""The bytes of a record in an external engine."""

from __future__ import annotations

from struct import Struct
from typing import Final

from kvtwist.core.state.records import NEVER, StateRecord
from kvtwist.errors import NodeFault
from kvtwist.gateway.engines import Entry

NEW: Final = 1 << 62
"""The engine chooses a version during the write. Until then, a record has one above this."""

_PLAIN, _FULL = b"\0", b"\1"
_FIELDS: Final = Struct(">QQ")
TRAILER_BYTES_MAX: Final = _FIELDS.size + 1
"""So many bytes at the end of an entry have all of its record but the value."""


def write_record(record: StateRecord) -> bytes:
    """The value comes first, so people can read it with the engine's own tools. The last byte is 0,
    or 1 after a version and a time of expiry. The version is 0 if it is the entry's revision."""
    value, version, expires_at_ms = record
    if version > NEW:
        if expires_at_ms == NEVER:
            return value + _PLAIN
        version = 0
    return value + _FIELDS.pack(version, expires_at_ms) + _FULL


def stored_record(entry: Entry) -> StateRecord:
    data, revision = entry
    if data.endswith(_PLAIN):
        return StateRecord(data[:-1], revision)
    if not data.endswith(_FULL) or len(data) <= _FIELDS.size:
        raise NodeFault("the engine has a record that this release of kvtwist cannot read")
    value_bytes = len(data) - _FIELDS.size - 1
    version, expires_at_ms = _FIELDS.unpack_from(data, value_bytes)
    return StateRecord(data[:value_bytes], version or revision, expires_at_ms)


def is_expired(entry: Entry | None, now_ms: int) -> bool:
    if entry is None or entry.data.endswith(_PLAIN):
        return False
    return stored_record(entry).is_expired(now_ms)
