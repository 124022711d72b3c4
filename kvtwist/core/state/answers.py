"""The answer of the state machine to each applied entry.

Answers to writes also have a byte format, because a session stores them for retries.

::

    Answer
    +-- Written             all operations succeeded
    +-- NotWritten          a condition or an operation failed: nothing was changed
    +-- AnsweredEach        an answer for each write of a `BulkWrite`
    +-- SessionOpened
    +-- Expired
    +-- Advanced
    +-- GenerationSet
    +-- Voted               a part of a transaction is prepared
    +-- Settled             of the entries that end a transaction
    +-- Refused             the entry was not executed
        +-- GenerationMismatch  the partition's membership has changed
        +-- UnknownSession      the session never existed, or has expired
        +-- BelowWindow         the client has confirmed the answer to this seq already
        +-- BeyondWindow        the seq is too far above the lowest unanswered one
        +-- TooManyAnswers      the partition stores too many answers
        +-- Locked              a transaction has one of the keys
        +-- Crowded             the partition has too many open transactions

A `Refused` answer is about this entry only. An earlier attempt of the same write may have
succeeded. So the client does the following:

* `UnknownSession`, `BelowWindow`, `BeyondWindow`: it reports that the outcome is unknown (C6).
* `GenerationMismatch`: it sends the same seq again, with the new generation.
* `TooManyAnswers`, `Locked`, `Crowded`: it sends the same seq again later.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from struct import Struct
from typing import Final, TypeAlias

from kvtwist.core.state.fields import KIND, FieldReader, MalformedBytes, pack, reader_of
from kvtwist.core.state.outcomes import (
    Changed,
    Failure,
    Result,
    encode_outcome,
    read_failure,
    read_result,
)


@dataclass(slots=True, unsafe_hash=True)
class Written:
    """The write succeeded.

    :ivar results: one for each operation.
    """

    results: Final[tuple[Result, ...]]

    def __init__(self, results: tuple[Result, ...]) -> None:
        self.results = results


@dataclass(frozen=True, slots=True)
class NotWritten:
    """The write failed, and changed nothing.

    :ivar failures: all conditions that did not hold. If all held: the first operation that failed.
    """

    failures: tuple[Failure, ...]


@dataclass(frozen=True, slots=True)
class AnsweredEach:
    """The answers to the writes of a `kvtwist.core.state.commands.BulkWrite`, in their order."""

    answers: tuple[Answer, ...]


@dataclass(frozen=True, slots=True)
class SessionOpened:
    """There is a new session.

    :ivar session: its id.
    :ivar generation: the partition's. Each write of the session carries both numbers.
    """

    session: int
    generation: int


@dataclass(frozen=True, slots=True)
class Expired:
    """Expired sessions and records were removed.

    :ivar is_more: whether some are left, so that another `Expire` is needed.
    """

    sessions: int
    records: int
    is_more: bool


@dataclass(frozen=True, slots=True)
class Advanced:
    """Log time may have grown."""

    log_time_ms: int


@dataclass(frozen=True, slots=True)
class GenerationSet:
    """The partition has a new generation."""

    generation: int


@dataclass(frozen=True, slots=True)
class GenerationMismatch:
    """The entry was meant for another generation.

    :ivar requested: the generation in the entry.
    :ivar current: the partition's generation.
    """

    requested: int
    current: int


@dataclass(frozen=True, slots=True)
class UnknownSession:
    """The session does not exist. A write never creates it again (C6)."""

    session: int


@dataclass(frozen=True, slots=True)
class BelowWindow:
    """The client has confirmed the answer to this seq, so the answer was deleted.

    :ivar lowest_unanswered: the lowest seq whose answer is still stored.
    """

    seq: int
    lowest_unanswered: int


@dataclass(frozen=True, slots=True)
class BeyondWindow:
    """The seq is so high that the session would store too many answers. Correct clients wait before
    that.

    :ivar lowest_unanswered: the lowest seq without a confirmed answer.
    """

    seq: int
    lowest_unanswered: int


@dataclass(frozen=True, slots=True)
class TooManyAnswers:
    """All sessions of the partition together store too many answers.

    :ivar limit: `kvtwist.core.state.sessions.ANSWERS_TOTAL_MAX`.
    """

    limit: int


WriteAnswer: TypeAlias = Written | NotWritten
"""The answers that a session stores for retries."""

TransactionId: TypeAlias = tuple[int, int]
"""The home partition of a transaction, and a number that no other one has there."""


@dataclass(slots=True, unsafe_hash=True)
class Voted:
    """The keys of a transaction in this partition are locked.

    :ivar index: of the entry that has locked them; 0 if it has failed early, and locks none.
    :ivar answer: what its part does if it commits.
    """

    index: Final[int]
    answer: Final[WriteAnswer]

    def __init__(self, index: int, answer: WriteAnswer) -> None:
        self.index = index
        self.answer = answer


@dataclass(slots=True, unsafe_hash=True)
class Settled:
    """A transaction is over in this partition.

    :ivar had_effect: false if an earlier entry has ended it.
    :ivar answer: of a `Decide`, for the client, with the versions of the changes in this partition.
    """

    had_effect: Final[bool]
    answer: Final[WriteAnswer | None]

    def __init__(self, had_effect: bool, answer: WriteAnswer | None = None) -> None:
        self.had_effect = had_effect
        self.answer = answer


@dataclass(frozen=True, slots=True)
class Locked:
    """Transaction *holder* has *key*. A session does not store this answer."""

    key: bytes
    holder: TransactionId


@dataclass(frozen=True, slots=True)
class Crowded:
    """The partition is at a limit of `kvtwist.core.state.transactions`."""


Refused: TypeAlias = (
    GenerationMismatch
    | UnknownSession
    | BelowWindow
    | BeyondWindow
    | TooManyAnswers
    | Locked
    | Crowded
)

Answer: TypeAlias = (
    WriteAnswer
    | AnsweredEach
    | SessionOpened
    | Expired
    | Advanced
    | GenerationSet
    | Voted
    | Settled
    | Refused
)


def only_version(answer: Answer) -> int | None:
    """The new version, if *answer* is that of one change. ``match`` is much slower."""
    if isinstance(answer, Written) and len(answer.results) == 1:
        result = answer.results[0]
        if isinstance(result, Changed):
            return result.version
    return None


def has_written(answer: Answer) -> bool:
    """Whether a client's write in this entry has succeeded."""
    if isinstance(answer, AnsweredEach):
        return any(map(has_written, answer.answers))
    return isinstance(answer, Written)


RESULTS_MAX: Final = 255
"""Only a transaction has more results."""

_COUNT: Final = Struct(">B")
_LONG_COUNT = Struct(">H")

_WRITTEN: Final = KIND.pack(1, 1)
_LONG_WRITTEN: Final = KIND.pack(1, 2)
_NOT_WRITTEN = KIND.pack(2, 1)


def encode_answer(answer: WriteAnswer) -> bytes:
    """Encode the answer to a write.

    :raises ValueError: when a field is out of bounds.
    """
    if isinstance(answer, Written):
        count = len(answer.results)
        if count <= RESULTS_MAX:
            pieces = [_WRITTEN, pack(_COUNT, count)]
        else:
            pieces = [_LONG_WRITTEN, pack(_LONG_COUNT, count)]
        for result in answer.results:
            pieces += encode_outcome(result)
    else:
        pieces = [_NOT_WRITTEN, pack(_LONG_COUNT, len(answer.failures))]
        for failure in answer.failures:
            pieces += encode_outcome(failure)
    return b"".join(pieces)


def decode_answer(data: bytes) -> WriteAnswer:
    """Decode the answer to a write.

    :raises UnknownKind: when another release wrote the bytes.
    :raises MalformedBytes: when the bytes are damaged.
    """
    read = reader_of("an answer", data, _READ)
    reader = FieldReader(data, KIND.size)
    answer = read(reader)
    reader.end()
    return answer


def _read_written(reader: FieldReader) -> Written:
    return Written(tuple([read_result(reader) for _ in range(reader.byte())]))


def _read_long_written(reader: FieldReader) -> Written:
    (count,) = reader.fields(_LONG_COUNT)
    if count <= RESULTS_MAX:
        raise MalformedBytes(f"a long answer with {count} results")
    return Written(tuple([read_result(reader) for _ in range(count)]))


def _read_not_written(reader: FieldReader) -> NotWritten:
    (count,) = reader.fields(_LONG_COUNT)
    return NotWritten(tuple([read_failure(reader) for _ in range(count)]))


_READ: Mapping[bytes, Callable[[FieldReader], WriteAnswer]] = {
    _WRITTEN: _read_written,
    _LONG_WRITTEN: _read_long_written,
    _NOT_WRITTEN: _read_not_written,
}
