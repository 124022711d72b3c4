"""The state machine of the members, in the form in which clients use it.

One tick is `TICK_MS` of log time.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b

from kvtwist.core.raft import Entry, EntryKind
from kvtwist.core.state.answers import (
    Answer,
    NotWritten,
    Written,
)
from kvtwist.core.state.commands import Advance, OpenSession, Write, encode
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Increment, Operation, Put
from kvtwist.core.state.outcomes import (
    Changed,
    Counted,
    Failure,
    Mismatch,
    Result,
    Unchanged,
)
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.snapshot import Restore
from tests.linearizability.history import ABSENT, Kind

TICK_MS = 100
GENERATION = 1

__all__ = [
    "Answer",
    "ClientAnswer",
    "Machine",
    "Request",
    "client_answer",
    "opening",
    "passing",
    "writing",
]


@dataclass(frozen=True, slots=True)
class Request:
    """A client's operation on one key, with the fields of `tests.linearizability.history`."""

    kind: Kind
    key: bytes
    value: bytes | None = None
    version: int | None = None
    amount: int = 0


@dataclass(frozen=True, slots=True)
class ClientAnswer:
    """The answer that a client gets."""

    done: bool = True
    version: int | None = None
    value: bytes | None = None


class Machine:
    """The state machine of one member.

    :param contents: the data of a snapshot; by default a new partition.
    """

    __slots__ = ("state",)

    def __init__(self, contents: PartitionState | None = None) -> None:
        self.state = StateMachine(PartitionState(GENERATION) if contents is None else contents)

    @property
    def applied(self) -> int:
        """The index of the last applied entry."""
        return self.state.applied_index

    def apply(self, entry: Entry) -> Answer | None:
        """Apply the next entry. Raft's own entries have no answer."""
        if entry.kind is EntryKind.DATA:
            return self.state.apply(entry.index, entry.data)
        self.state.skip(entry.index)
        return None

    def read(self, key: bytes) -> ClientAnswer:
        record = self.state.get(key)
        if record is None:
            return ClientAnswer(version=ABSENT)
        value, version, _ = record
        return ClientAnswer(True, version, value)

    def encode(self) -> bytes:
        """All data as bytes."""
        return b"".join(self.state.snapshot().chunks())

    @classmethod
    def decode(cls, data: bytes) -> Machine:
        """The machine with the data of `encode`; without data, a new one."""
        if not data:
            return cls()
        restore = Restore()
        restore.feed(data)
        return cls(restore.finish())

    def digest(self) -> bytes:
        """Equal for equal data."""
        return blake2b(self.state.digest(), digest_size=8).digest()


def opening(stamp_ms: int, idle_ms: int) -> bytes:
    """An entry that opens a session."""
    return encode(OpenSession(stamp_ms, GENERATION, idle_ms))


def passing(stamp_ms: int) -> bytes:
    """An entry without an effect, which only makes the log longer."""
    return encode(Advance(stamp_ms))


def writing(stamp_ms: int, request: Request, session: int, seq: int, mark: int) -> bytes:
    """An entry with the operation of *request*. The session 0 means none."""
    operation = _operation(request)
    return encode(Write(stamp_ms, GENERATION, session, seq, mark, (operation,)))


def _operation(request: Request) -> Operation:
    key, value, version = request.key, request.value, request.version
    match request.kind:
        case Kind.DELETE:
            return Delete(key, version)
        case Kind.INCREMENT:
            return Increment(key, request.amount)
        case Kind.PUT_IF_ABSENT:
            version = ABSENT
    assert value is not None, request
    return Put(key, value, version=version)


def client_answer(answer: Answer) -> ClientAnswer | None:
    """The client's answer from *answer*, which has one operation; ``None`` if the write was
    refused."""
    match answer:
        case Written((result,)):
            return _result(result)
        case NotWritten((failure, *_)):
            return _failure(failure)
    return None


def _result(result: Result) -> ClientAnswer:
    match result:
        case Changed(version):
            return ClientAnswer(True, version)
        case Counted(version, number):
            return ClientAnswer(True, version, b"%d" % number)
        case Unchanged():
            return ClientAnswer(False, ABSENT)
    raise ValueError(result)


def _failure(failure: Failure) -> ClientAnswer:
    if isinstance(failure, Mismatch):
        return ClientAnswer(False, failure.version, failure.value)
    return ClientAnswer(False, failure.version)
