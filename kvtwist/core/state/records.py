"""A record: the value, version and expiry of a key, and its bytes in a store or snapshot."""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple, TypeAlias

from kvtwist.core.state.fields import VALUE_BYTES_MAX, MalformedBytes, UnknownKind

REVISION_MAX: Final = (1 << 63) - 1
ABSENT: Final = 0
"""The version in a condition that the key must not exist."""

EXISTS: Final = (1 << 63) - 1
"""The version in a condition that the key must exist, at any version."""

UNASSIGNED: Final = (1 << 63) - 2
"""In the answer to a transaction, in the place of a version that is assigned later."""

NEVER: Final = 0
"""The ``expires_at_ms`` of a record that does not expire."""

KEEP_TTL: Final = (1 << 63) - 1
"""The ``ttl_ms`` of a write that does not change when the record expires."""

RECORD_FORMAT: Final = 2

_HEADER: Final = Struct(">BQQ")

HEADER_BYTES: Final = _HEADER.size

RecordTuple: TypeAlias = tuple[bytes, int, int]
"""A record as it is stored in memory: the fields of a `StateRecord` in a plain tuple. Those are the
value, the version, and the log time at which it expires.

Python's garbage collector ignores plain tuples without containers, but not named tuples. With
500,000 records, a full collection takes 1 ms instead of 340 ms.
"""


class StateRecord(NamedTuple):
    """The data of a key. It is a named tuple, because each read and write makes one.

    :ivar version: the partition's revision when the record was written.
    :ivar expires_at_ms: the log time at which the record expires; 0 means never.

    **Invariant:** 1 <= version <= the partition's revision.
    """

    value: bytes
    version: int
    expires_at_ms: int = NEVER

    def is_expired(self, now_ms: int) -> bool:
        return NEVER != self.expires_at_ms <= now_ms


FoundRecord: TypeAlias = tuple[bytes, int, int]
"""The result of a read: the value, the version, and the time that is left in ms. `NEVER` means that
the record does not expire."""


def with_time_left(record: RecordTuple, now_ms: int) -> FoundRecord:
    """The result of a read at log time *now_ms*, for a record that expires."""
    value, version, expires_at_ms = record
    return value, version, max(1, expires_at_ms - now_ms)


def encode_header(record: RecordTuple) -> bytes:
    """The record's bytes without the value, which follows unchanged."""
    _, version, expires_at_ms = record
    return _HEADER.pack(RECORD_FORMAT, version, expires_at_ms)


def encode_record(record: RecordTuple) -> bytes:
    return _HEADER.pack(RECORD_FORMAT, record[1], record[2]) + record[0]


def decode_record(data: bytes, at: int = 0) -> RecordTuple:
    """Read the record that goes from *at* to the end of *data*.

    :raises MalformedBytes: when it is damaged.
    :raises UnknownKind: when another release wrote it.
    """
    value_at = at + HEADER_BYTES
    if not value_at <= len(data) <= value_at + VALUE_BYTES_MAX:
        raise MalformedBytes(f"a record of {len(data) - at} bytes")
    fields: tuple[int, int, int] = _HEADER.unpack_from(data, at)
    form, version, expires_at_ms = fields
    if form != RECORD_FORMAT:
        raise UnknownKind("a record", form, 0)
    if not 1 <= version <= REVISION_MAX:
        raise MalformedBytes(f"a record of version {version}")
    return data[value_at:], version, expires_at_ms
