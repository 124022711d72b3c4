"""The shapes of answers: how a result of the state machine becomes the answer to a command.

Each data command names its shape (`kvtwist.wire.commands`). So the fields of an answer, and the
possible errors, are defined once for all commands of this shape. `kvtwist.client.sending.results`
reads the answers, also by shape.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias
from zlib import crc32

from twisted.protocols import amp

from kvtwist.core.state.answers import (
    Answer,
    BelowWindow,
    BeyondWindow,
    Crowded,
    GenerationMismatch,
    Locked,
    NotWritten,
    Refused,
    SessionOpened,
    TooManyAnswers,
    UnknownSession,
    Written,
    only_version,
)
from kvtwist.core.state.outcomes import (
    Counted,
    Mismatch,
    NotNumeric,
    SumOutOfRange,
    without_large_values,
)
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.text import quoted
from kvtwist.errors import KeyLocked, KvtwistError, NodeFault, Overloaded, SessionRefused
from kvtwist.errors import NotANumber as NotANumberError
from kvtwist.errors import OutOfRange as OutOfRangeError
from kvtwist.errors import WrongGeneration as WrongGenerationError
from kvtwist.wire.amp.arguments import Blob, Int64, Natural
from kvtwist.wire.batches import FAILURES, OUTCOMES, TRANSACTION_FAILURES, TRANSACTION_OUTCOMES

Values: TypeAlias = dict[str, Any]
Pairs: TypeAlias = list[tuple[bytes, amp.Argument]]


@dataclass(frozen=True, eq=False, slots=True)
class Shape:
    """One shape. Compare shapes with ``is``.

    :ivar response: the fields of the AMP answer.
    :ivar values_of: turns a result of the state machine into the values of these fields. It raises
        the error that the client gets instead of an answer.
    """

    response: Pairs
    values_of: Callable[[Any], Values]


_LEADER: Pairs = [(b"leader", amp.Unicode(optional=True))]


def _found(record: FoundRecord | None) -> Values:
    if record is None:
        return {"version": 0, "value": None}
    value, version, ttl_ms = record
    return {"version": version, "value": value, "ttl_ms": ttl_ms or None}


def _changed(answer: Answer) -> Values:
    if (version := only_version(answer)) is None:
        raise error_of(answer)
    return {"version": version}


def _conditional(answer: Answer) -> Values:
    if (changed := only_version(answer)) is not None:
        return {"done": True, "version": changed, "value": None}
    match answer:
        case Written():  # there was nothing to delete or touch
            return {"done": False, "version": 0, "value": None}
        case NotWritten((Mismatch(_, version, value),)):
            # The answer to a retry may have the version only: sessions keep no large values.
            return {"done": False, "version": version, "value": value}
    raise error_of(answer)


def _counted(answer: Answer) -> Values:
    match answer:
        case Written((Counted(version, number),)):
            return {"version": version, "total": number}
        case NotWritten((NotNumeric(_, version),)):
            raise NotANumberError(
                f"not incremented: the value at version {version} is not a decimal int64",
                version=version,
            )
        case NotWritten((SumOutOfRange(_, version),)):
            raise OutOfRangeError(
                f"not incremented: the sum with the value at version {version} is not an int64",
                version=version,
            )
    raise error_of(answer)


def _batch(answer: Answer) -> Values:
    match answer:
        case Written(results):
            return {"outcomes": results, "failures": ()}
        case NotWritten(failures):
            # The first answer has no more values than the answer to a retry. So it is not too long.
            return {"outcomes": (), "failures": without_large_values(failures)}
    raise error_of(answer)


def _opened(answer: Answer) -> Values:
    match answer:
        case SessionOpened(session, generation):
            return {"session": session, "generation": generation}
    raise error_of(answer)


FOUND: Final = Shape(
    [
        (b"version", Natural()),
        (b"value", Blob(optional=True)),
        *_LEADER,
        (b"ttl_ms", Natural(optional=True)),
    ],
    _found,
)
"""A record, with the time that is left until it expires. If the key does not exist, the version is
0 and the value is missing."""
CHANGED: Final = Shape([(b"version", Natural()), *_LEADER], _changed)
"""The new version, for a write without a condition."""
CONDITIONAL: Final = Shape(
    [(b"done", amp.Boolean()), (b"version", Natural()), (b"value", Blob(optional=True)), *_LEADER],
    _conditional,
)
"""Whether the change was done, with the new version; otherwise the current version and value."""
COUNTED: Final = Shape([(b"version", Natural()), (b"total", Int64()), *_LEADER], _counted)
"""The sum of an increment, and its version."""
BATCH: Final = Shape([(b"outcomes", OUTCOMES), (b"failures", FAILURES), *_LEADER], _batch)
"""The outcome of each operation, or why the batch has failed."""
TRANSACTION: Final = Shape(
    [(b"outcomes", TRANSACTION_OUTCOMES), (b"failures", TRANSACTION_FAILURES), *_LEADER], _batch
)
"""The same for a transaction."""
OPENED: Final = Shape([(b"session", Natural()), (b"generation", Natural()), *_LEADER], _opened)
"""A new session."""


def error_of(answer: Answer) -> KvtwistError:
    """The error for a refused log entry. It concerns this attempt only, and no earlier one."""
    match answer:
        case GenerationMismatch(carried, own):
            return WrongGenerationError(
                f"the request has generation {carried}, and the partition has generation {own}",
                generation=own,
            )
        case UnknownSession(session):
            return SessionRefused(
                f"there is no session {session}: it has expired, or was never opened",
                reason="unknown",
            )
        case BelowWindow(seq, mark):
            return SessionRefused(
                f"seq {seq} was answered before: the lowest unanswered seq is {mark}",
                reason="below_mark",
            )
        case BeyondWindow(seq, mark):
            return SessionRefused(
                f"seq {seq} is too far above the lowest unanswered seq, {mark}",
                reason="beyond_window",
            )
        case TooManyAnswers(limit):
            return SessionRefused(
                f"the partition remembers {limit:,} answers, its maximum: try again later",
                reason="too_many_answers",
            )
        case Locked(key, (home, _)):
            return KeyLocked(
                f"{quoted(key)} is locked by a transaction that partition {home} coordinates",
                home=home,
                key_crc=crc32(key),
            )
        case Crowded():
            return Overloaded("a partition has too many open transactions: try again later")
    assert not isinstance(answer, Refused)
    return NodeFault(f"the state machine has returned an invalid result: {answer}")
