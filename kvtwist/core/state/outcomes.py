"""The outcome of each operation in a write. The answer to the write consists of them.

::

    Result      the operation succeeded
    +-- Changed         the key has a new version, was deleted, or has another time to live
    +-- Unchanged       there was no such key to delete or touch
    +-- Counted         the key has a new version and this number
    +-- Found           the result of a get
    Failure     the operation failed, so the whole write changed nothing
    +-- Mismatch        the key has another version than expected (C4)
    +-- NotNumeric      the value to increment is not a decimal int64
    +-- SumOutOfRange   the sum does not fit an int64
    +-- FoundTooMuch    the gets of the write have found too many bytes

An answer to a retry has the values of all gets, because the next operation of the write may have
deleted them. For this reason their size is limited (`FOUND_BYTES_MAX`). The values of a `Mismatch`
have no limit, so a session may store it without them. Then ``value`` is ``None`` although
``version`` is not 0.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from struct import Struct
from typing import Final, TypeAlias

from kvtwist.core.state.fields import FieldReader, MalformedBytes, UnknownKind, checked_value, pack


@dataclass(slots=True, unsafe_hash=True)
class Changed:
    """The operation changed the key.

    :ivar version: the version of this change. A touch is no change of the value: it returns the
        version that the key has.
    """

    version: Final[int]

    def __init__(self, version: int) -> None:
        self.version = version


@dataclass(frozen=True, slots=True)
class Unchanged:
    """There was no such key to delete or touch."""


@dataclass(frozen=True, slots=True)
class Counted:
    """The result of an increment.

    :ivar version: the key's new version.
    :ivar number: the sum. It is small, so the client's session stores it for retries.
    """

    version: int
    number: int


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a get inside a batch.

    :ivar version: 0 if there is no such key.
    """

    version: int
    value: bytes | None


@dataclass(frozen=True, slots=True)
class Mismatch:
    """The key has another version than expected.

    :ivar index: the position in the write: first all conditions are counted, then all operations.
    :ivar version: the key's version; 0 if there is no such key.
    """

    index: int
    version: int
    value: bytes | None


@dataclass(frozen=True, slots=True)
class NotNumeric:
    """The value to increment is not the decimal form of an int64.

    :ivar index: as in `Mismatch`.
    :ivar version: the key's version.
    """

    index: int
    version: int


@dataclass(frozen=True, slots=True)
class SumOutOfRange:
    """The sum does not fit an int64.

    :ivar index: as in `Mismatch`.
    :ivar version: the key's version; 0 if there is no such key.
    """

    index: int
    version: int


@dataclass(frozen=True, slots=True)
class FoundTooMuch:
    """The values that the write has read are longer than `FOUND_BYTES_MAX` together.

    :ivar index: as in `Mismatch`.
    :ivar version: the key's version.
    """

    index: int
    version: int


Result: TypeAlias = Changed | Unchanged | Counted | Found
Failure: TypeAlias = Mismatch | NotNumeric | SumOutOfRange | FoundTooMuch
Outcome: TypeAlias = Result | Failure

FOUND_BYTES_MAX: Final = 32 << 10
"""The limit for all values in the outcomes of one write. A session stores them for retries."""

_CHANGED: Final = Struct(">Q")
_COUNTED = Struct(">Qq")
_FOUND = Struct(">QB")
_MISMATCH = Struct(">HQB")
_AT = Struct(">HQ")
_LENGTH: Final = Struct(">I")


def value_bytes(parts: tuple[Outcome, ...]) -> int:
    """The size of all values in the outcomes."""
    total = 0
    for part in parts:
        if isinstance(part, (Found, Mismatch)) and part.value is not None:
            total += len(part.value)
    return total


def without_large_values(failures: tuple[Failure, ...]) -> tuple[Failure, ...]:
    """The failures, without their values if these are longer than `FOUND_BYTES_MAX` together."""
    if value_bytes(failures) <= FOUND_BYTES_MAX:
        return failures
    return tuple(
        [replace(each, value=None) if isinstance(each, Mismatch) else each for each in failures]
    )


def encode_outcome(outcome: Outcome) -> list[bytes]:
    """The outcome's bytes, in pieces, so that a large value is not copied.

    :raises ValueError: when a field is out of bounds.
    """
    if isinstance(outcome, Changed):  # most outcomes, and `match` is slow
        return [b"\x01", pack(_CHANGED, outcome.version)]
    match outcome:
        case Unchanged():
            return [b"\x02"]
        case Counted(version, number):
            return [b"\x03", pack(_COUNTED, version, number)]
        case Found(version, value):
            return [b"\x04", pack(_FOUND, version, value is not None), *_encode_value(value)]
        case Mismatch(index, version, value):
            head = pack(_MISMATCH, index, version, value is not None)
            return [b"\x11", head, *_encode_value(value)]
        case NotNumeric(index, version):
            return [b"\x12", pack(_AT, index, version)]
        case SumOutOfRange(index, version):
            return [b"\x13", pack(_AT, index, version)]
        case FoundTooMuch(index, version):
            return [b"\x14", pack(_AT, index, version)]


def read_result(reader: FieldReader) -> Result:
    match reader.byte():
        case 1:
            return Changed(reader.fields(_CHANGED)[0])
        case 2:
            return Unchanged()
        case 3:
            return Counted(*reader.fields(_COUNTED))
        case 4:
            version, has_value = reader.fields(_FOUND)
            return Found(version, _read_value(reader, version, has_value))
        case kind:
            raise UnknownKind("a result", kind, 0)


def read_failure(reader: FieldReader) -> Failure:
    match reader.byte():
        case 0x11:
            index, version, has_value = reader.fields(_MISMATCH)
            return Mismatch(index, version, _read_value(reader, version, has_value))
        case 0x12:
            return NotNumeric(*reader.fields(_AT))
        case 0x13:
            return SumOutOfRange(*reader.fields(_AT))
        case 0x14:
            return FoundTooMuch(*reader.fields(_AT))
        case kind:
            raise UnknownKind("a failure", kind, 0)


def _encode_value(value: bytes | None) -> list[bytes]:
    return [] if value is None else [pack(_LENGTH, len(value)), checked_value(value)]


def _read_value(reader: FieldReader, version: int, has_value: int) -> bytes | None:
    if has_value > 1 or (has_value and not version):
        raise MalformedBytes(f"a value of version {version}, marked {has_value}")
    return reader.value(*reader.fields(_LENGTH)) if has_value else None
