"""The commands: what a committed log entry can ask of a partition, and its bytes.

A command has one encoding: kind, version, then its fields. Other releases may write kinds or
versions that this one does not know. Then `decode` raises `UnknownKind`, and the replica stops. If
it skipped the entry, its data would differ from the other replicas. So two rules apply:

* A new kind is proposed only when every member can read it.
* The fields of a kind never change. They get a new version instead.

**Stamps.** Every command carries ``stamp_ms``, the log time that its leader gave it
(`kvtwist.core.state.logtime`).

**Generation.** A client's command carries the generation of the partition that the client knew. The
partition refuses any other generation (C5). Commands of the leader itself are valid in every
generation.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final, TypeAlias

from kvtwist.core.state.fields import (
    KIND,
    VALUE_BYTES_MAX,
    FieldReader,
    MalformedBytes,
    pack,
    reader_of,
)
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.operations import (
    Increment,
    Operation,
    Put,
    encode_condition,
    encode_operation,
    read_condition,
    read_operation,
)
from kvtwist.core.state.operations import VersionCondition as VersionCondition
from kvtwist.core.state.steps import READ_STEP, Begin, Commit, Prepare, Step, encode_step, key_uses

NO_SESSION: Final = 0
"""The session of a write without one. If it is committed twice, it is applied twice."""

OPERATIONS_MAX: Final = 128
"""The limit for conditions, and for operations, of one write. It limits the work and the stored
answer."""


EXPIRED_PER_ENTRY = 1024
"""The default limit of one `Expire`. Such an entry takes some milliseconds."""


@dataclass(slots=True, unsafe_hash=True)
class Write:
    """Operations that all take place, or none of them. They need all conditions to hold at the
    start.

    A single operation is a write, too. Each operation sees the changes of those before it.

    :ivar stamp_ms: log time, from the leader.
    :ivar generation: the partition's generation, as the client knew it.
    :ivar session: the client's session, or `NO_SESSION`.
    :ivar seq: the client's number for this write. Each write has a higher number; a retry has the
        same.
    :ivar lowest_unanswered: the client has the answers to all lower seqs, and never sends them
        again.
    """

    stamp_ms: Final[int]
    generation: Final[int]
    session: Final[int]
    seq: Final[int]
    lowest_unanswered: Final[int]
    operations: Final[tuple[Operation, ...]]
    conditions: Final[tuple[VersionCondition, ...]]

    def __init__(
        self,
        stamp_ms: int,
        generation: int,
        session: int,
        seq: int,
        lowest_unanswered: int,
        operations: tuple[Operation, ...],
        conditions: tuple[VersionCondition, ...] = (),
    ) -> None:
        self.stamp_ms = stamp_ms
        self.generation = generation
        self.session = session
        self.seq = seq
        self.lowest_unanswered = lowest_unanswered
        self.operations = operations
        self.conditions = conditions


@dataclass(frozen=True, slots=True)
class OpenSession:
    """Start a session. Its id is the index of this entry.

    :ivar idle_ms: the session expires after this time without a write. It is in the entry because
        all replicas must use the same value.
    """

    stamp_ms: int
    generation: int
    idle_ms: int


@dataclass(frozen=True, slots=True)
class Expire:
    """Remove expired sessions, then expired records. Those that expired first are removed first.

    :ivar until_ms: the log time up to which to remove. The machine never goes beyond its own log
        time.
    :ivar limit: for sessions and records together. The answer says whether more are left.
    """

    stamp_ms: int
    until_ms: int
    limit: int = EXPIRED_PER_ENTRY


@dataclass(frozen=True, slots=True)
class Advance:
    """Only a stamp, so that log time grows while there are no writes."""

    stamp_ms: int


@dataclass(frozen=True, slots=True)
class SetGeneration:
    """The partition's membership has changed. Requests for the old generation are refused from now
    on.

    :ivar generation: the old one.
    :ivar new_generation: higher than the old one.
    """

    stamp_ms: int
    generation: int
    new_generation: int


@dataclass(slots=True, unsafe_hash=True)
class SinglePut:
    """A `Write` of one unconditional `Put`, which is the most frequent command.

    It has the same bytes and the same effect as the `Write`, and costs much less time.
    """

    stamp_ms: Final[int]
    generation: Final[int]
    session: Final[int]
    seq: Final[int]
    lowest_unanswered: Final[int]
    key: Final[bytes]
    value: Final[bytes]
    ttl_ms: Final[int]

    def __init__(
        self,
        stamp_ms: int,
        generation: int,
        session: int,
        seq: int,
        lowest_unanswered: int,
        key: bytes,
        value: bytes,
        ttl_ms: int,
    ) -> None:
        self.stamp_ms = stamp_ms
        self.generation = generation
        self.session = session
        self.seq = seq
        self.lowest_unanswered = lowest_unanswered
        self.key = key
        self.value = value
        self.ttl_ms = ttl_ms


@dataclass(frozen=True, slots=True)
class BulkWrite:
    """Writes of one operation each, which share only their entry. It needs cluster version 6.

    Each has the same effect and answer as in an entry of its own. So a retry may come in any
    command, and a write that is refused or fails does not affect the others.

    :ivar writes: at most `OPERATIONS_MAX`, without conditions. All have this *stamp_ms*.
    """

    stamp_ms: int
    writes: tuple[Write | SinglePut, ...]


Command: TypeAlias = Write | BulkWrite | OpenSession | Expire | Advance | SetGeneration | Step
Logged: TypeAlias = Command | SinglePut | JointCommit
"""What an entry of any log can have: see `kvtwist.core.state.entries`."""


def keys_of(bulk: BulkWrite) -> list[bytes]:
    return [
        each.key if isinstance(each, SinglePut) else each.operations[0].key for each in bulk.writes
    ]


def operations_of(command: Logged) -> Sequence[Operation]:
    """The operations that *command* carries, in all its parts."""
    if isinstance(command, SinglePut):
        return (Put(command.key, command.value, command.ttl_ms),)
    if isinstance(command, Write):
        return command.operations
    if isinstance(command, BulkWrite):
        return [operations_of(each)[0] for each in command.writes]
    if isinstance(command, JointCommit):
        return [each for _, _, part in command.shares for each in part.operations]
    return command.part.operations if isinstance(command, (Prepare, Commit, Begin)) else ()


def uses_of(write: Command | SinglePut) -> dict[bytes, bool]:
    """For each key of a client's write, whether it may change."""
    if isinstance(write, SinglePut):
        return {write.key: True}
    if isinstance(write, Write):
        return key_uses(write.conditions, write.operations)
    if isinstance(write, BulkWrite):
        return dict.fromkeys(keys_of(write), True)
    return write.part.uses() if isinstance(write, Commit) else {}


def stored_bytes(command: Logged) -> int:
    """About how many bytes *command* may add to the data. 0 only if it stores no value.

    Nodes that lack free space use this before they propose. A `Resolve` counts as 0: its
    values were counted when they were prepared.
    """
    if isinstance(command, SinglePut):
        return _RECORD_BYTES + len(command.key) + len(command.value)
    if isinstance(command, BulkWrite):
        return sum([stored_bytes(each) for each in command.writes])
    size_bytes = 0
    for each in operations_of(command):
        if isinstance(each, Put):
            size_bytes += _RECORD_BYTES + len(each.key) + len(each.value)
        elif isinstance(each, Increment):
            size_bytes += _RECORD_BYTES + len(each.key)
    return size_bytes


_RECORD_BYTES: Final = 64
_WRITE: Final = Struct(">QQQQQBB")
_BULK: Final = Struct(">QB")
_WHOSE: Final = Struct(">QQQQ")
_THREE = Struct(">QQQ")
_EXPIRE = Struct(">QQI")
_ADVANCE = Struct(">Q")

# All fields of a `SinglePut` up to its key. The two bytes of the kind are skipped.
_SINGLE_PUT: Final = Struct(">2xQQQQQ3sHIQ")
_SINGLE_PUT_BYTES: Final = _SINGLE_PUT.size
_ONE_PUT: Final = bytes((0, 1, 1))
"""The counts and kinds in a `SinglePut`: no condition, one operation, an unconditional put."""

_WRITE_KIND: Final = KIND.pack(1, 2)
_BULK_KIND: Final = KIND.pack(15, 1)
_OPEN_KIND = KIND.pack(2, 1)
_EXPIRE_KIND = KIND.pack(4, 1)
_ADVANCE_KIND = KIND.pack(5, 1)
GENERATION_KIND: Final = KIND.pack(6, 1)
"""The first bytes of a `SetGeneration`."""


def encode(command: Command | SinglePut) -> bytes:
    """Encode the command.

    :raises ValueError: when a field is out of bounds.
    """
    if isinstance(command, SinglePut):
        return _encode_put(command)
    match command:
        case Write():
            return b"".join(_pieces(command))
        case BulkWrite():
            return _encode_bulk(command)
        case OpenSession(stamp_ms, generation, idle_ms):
            return _OPEN_KIND + pack(_THREE, stamp_ms, generation, idle_ms)
        case Expire(stamp_ms, until_ms, limit):
            return _EXPIRE_KIND + pack(_EXPIRE, stamp_ms, until_ms, limit)
        case Advance(stamp_ms):
            return _ADVANCE_KIND + pack(_ADVANCE, stamp_ms)
        case SetGeneration(stamp_ms, generation, new_generation):
            if new_generation <= generation:
                raise ValueError(f"generation {new_generation} does not follow {generation}")
            return GENERATION_KIND + pack(_THREE, stamp_ms, generation, new_generation)
        case _:
            return encode_step(command)


def _encode_put(put: SinglePut) -> bytes:
    """The same bytes as those of the equal `Write`."""
    key, value = put.key, put.value
    head = _SINGLE_PUT.pack(
        put.stamp_ms,
        put.generation,
        put.session,
        put.seq,
        put.lowest_unanswered,
        _ONE_PUT,
        len(key),
        len(value),
        put.ttl_ms,
    )
    return b"".join((_WRITE_KIND, head[2:], key, value))


def decode(data: bytes) -> Command:
    """Decode any command.

    :raises UnknownKind: when another release wrote the bytes.
    :raises MalformedBytes: when the bytes are damaged.
    """
    read = reader_of("a command", data, _READ)
    reader = FieldReader(data, KIND.size)
    command = read(reader)
    reader.end()
    return command


def decode_entry(data: bytes) -> Command | SinglePut:
    """Like `decode`, but returns a `SinglePut` where possible."""
    if data[:2] != _WRITE_KIND or len(data) < _SINGLE_PUT_BYTES:
        return decode(data)
    fields: tuple[int, int, int, int, int, bytes, int, int, int] = _SINGLE_PUT.unpack_from(data)
    stamp_ms, generation, session, seq, lowest, counts, size, length, ttl_ms = fields
    value_at = _SINGLE_PUT_BYTES + size
    if counts != _ONE_PUT or value_at + length != len(data) or length > VALUE_BYTES_MAX:
        return decode(data)
    key, value = data[_SINGLE_PUT_BYTES:value_at], data[value_at:]
    return SinglePut(stamp_ms, generation, session, seq, lowest, key, value, ttl_ms)


def _pieces(write: Write) -> list[bytes]:
    conditions, operations = write.conditions, write.operations
    if len(conditions) > OPERATIONS_MAX or len(operations) > OPERATIONS_MAX:
        raise ValueError(
            f"a write has at most {OPERATIONS_MAX} conditions and as many operations, not "
            f"{len(conditions)} and {len(operations)}"
        )
    head = pack(
        _WRITE,
        write.stamp_ms,
        write.generation,
        write.session,
        write.seq,
        write.lowest_unanswered,
        len(conditions),
        len(operations),
    )
    pieces = [_WRITE_KIND, head]
    for condition in conditions:
        pieces += encode_condition(condition)
    for operation in operations:
        pieces += encode_operation(operation)
    return pieces


def _encode_bulk(bulk: BulkWrite) -> bytes:
    if len(bulk.writes) > OPERATIONS_MAX:
        raise ValueError(f"an entry has at most {OPERATIONS_MAX} writes, not {len(bulk.writes)}")
    pieces = [_BULK_KIND, pack(_BULK, bulk.stamp_ms, len(bulk.writes))]
    for each in bulk.writes:
        if isinstance(each, Write) and (each.conditions or len(each.operations) != 1):
            raise ValueError("a write that shares its entry has one operation, and no condition")
        pieces.append(pack(_WHOSE, each.generation, each.session, each.seq, each.lowest_unanswered))
        pieces += encode_operation(operations_of(each)[0])
    return b"".join(pieces)


def _read_bulk(reader: FieldReader) -> BulkWrite:
    stamp_ms, count = reader.fields(_BULK)
    if count > OPERATIONS_MAX:
        raise MalformedBytes(f"{count} writes in one entry")
    writes: list[Write | SinglePut] = []
    for _ in range(count):
        generation, session, seq, lowest = reader.fields(_WHOSE)
        each = read_operation(reader)
        if isinstance(each, Put) and each.version is None:
            key, value, ttl_ms = each.key, each.value, each.ttl_ms
            writes.append(SinglePut(stamp_ms, generation, session, seq, lowest, key, value, ttl_ms))
        else:
            writes.append(Write(stamp_ms, generation, session, seq, lowest, (each,)))
    return BulkWrite(stamp_ms, tuple(writes))


def _read_write(reader: FieldReader) -> Write:
    stamp_ms, generation, session, seq, lowest, condition_count, operation_count = reader.fields(
        _WRITE
    )
    if condition_count > OPERATIONS_MAX or operation_count > OPERATIONS_MAX:
        raise MalformedBytes(f"{condition_count} conditions and {operation_count} operations")
    conditions: tuple[VersionCondition, ...] = ()
    if condition_count:
        conditions = tuple([read_condition(reader) for _ in range(condition_count)])
    operations = tuple([read_operation(reader) for _ in range(operation_count)])
    return Write(stamp_ms, generation, session, seq, lowest, operations, conditions)


def _read_generation(reader: FieldReader) -> SetGeneration:
    command = SetGeneration(*reader.fields(_THREE))
    if command.new_generation <= command.generation:
        raise MalformedBytes(f"generation {command.new_generation} after {command.generation}")
    return command


_READ: Mapping[bytes, Callable[[FieldReader], Command]] = {
    _WRITE_KIND: _read_write,
    _BULK_KIND: _read_bulk,
    _OPEN_KIND: lambda reader: OpenSession(*reader.fields(_THREE)),
    _EXPIRE_KIND: lambda reader: Expire(*reader.fields(_EXPIRE)),
    _ADVANCE_KIND: lambda reader: Advance(*reader.fields(_ADVANCE)),
    GENERATION_KIND: _read_generation,
    **READ_STEP,
}
