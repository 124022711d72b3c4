"""The retry policy of all calls: what an error teaches, how long to pause, how long to wait.

It is pure. `kvtwist.wire.retry_policy` says which errors are final, for nodes as well.
"""

from __future__ import annotations

from math import inf
from typing import Final, Literal, NamedTuple, TypeAlias

from kvtwist.core.backoff import backoff
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    NoAnswer,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    SessionRefused,
    Unavailable,
    WrongGeneration,
)
from kvtwist.wire.connection.calls import is_busy

ATTEMPT_SECONDS: Final = 0.5
"""The timeout of a first attempt."""
GRACE_SECONDS = 0.1
"""The client waits this much longer than the timeout that it sends to the node. So the node's own
error, which explains more, arrives first. With less, that error comes too late, and a write's
outcome is unknown."""
RETRY_SECONDS: Final = 0.2
"""From the timeout of an attempt to the next one: the wait for the node's error, and a pause. If
this estimate is too low, the client starts retries that cannot finish. If it is too high, one
attempt gets all the time although a retry would fit."""
PAUSE_SECONDS: Final = 0.05
"""The first pause of the backoff."""
PAUSE_SECONDS_MAX: Final = 1.0
"""The longest pause of the backoff."""
SENT_BYTES_PER_SECOND: Final = 1_024_000
"""The transfer rate that timeouts allow for."""
KEY_SECONDS: Final = 0.001
"""The time that timeouts allow for each key."""
SENT_TIMEOUT_SECONDS_MAX: Final = 1e9
"""The client sends this in the place of a longer or infinite timeout. A node limits it anyway."""

Lesson: TypeAlias = Literal["silent", "redirected", "useless", "moved", "nothing"]


class Pace(NamedTuple):
    """How long an answer may take at the present load, and how long it usually takes."""

    answer_seconds: float = 0.0
    usual_seconds: float | None = None


def lesson_of(error: KvtwistError) -> Lesson:
    """What *error* says about the node that was asked. A *useless* one has not reached the leader
    of one partition: it may be cut off from the other nodes, and not from this client (R9)."""
    if isinstance(error, NoAnswer) and error.is_cut_short:
        return "nothing"
    if isinstance(error, NoAnswer) and not error.is_overtaken:
        return "silent"
    if isinstance(error, NotLeader):
        return "redirected" if error.leader else "useless"
    if isinstance(error, (OutcomeUnknown, Unavailable)) and not isinstance(error, KeyLocked):
        return "useless"
    return "moved" if isinstance(error, WrongGeneration) else "nothing"


def is_congestion(error: KvtwistError) -> bool:
    """Whether an attempt that fails so shrinks its window."""
    is_late = isinstance(error, (OutcomeUnknown, Unavailable, Overloaded))
    return is_late and not isinstance(error, KeyLocked)


def doubles_timeout(error: KvtwistError) -> bool:
    """Whether the attempt after *error* gets twice the time.

    A refusal for overload does not show that the time was too short, and its node may be cut off.
    """
    return not isinstance(error, Overloaded)


def pause_seconds(failures: int, error: KvtwistError | None = None, refusals: int = 0) -> float:
    """The longest pause after so many failed attempts; none if *error* has corrected the next one.

    Only every other redirect is followed at once: two nodes can name each other.

    :param refusals: the failures that were refusals for overload. They lengthen only the pause
        after another refusal, because a leader that is cut off refuses too.
    """
    if failures == 1 and isinstance(error, (SessionRefused, WrongGeneration)):
        return 0.0
    if isinstance(error, WrongGeneration):  # a leader has answered: the earlier problem is over
        return PAUSE_SECONDS
    if failures % 2 and error is not None and lesson_of(error) == "redirected":
        return 0.0
    if error is not None and is_busy(error):  # no `NodeLimit` paces this request
        return PAUSE_SECONDS_MAX
    if not isinstance(error, Overloaded):
        failures -= refusals
    return backoff(failures, PAUSE_SECONDS, PAUSE_SECONDS_MAX)


def work_seconds(key_count: int, size_bytes: int) -> float:
    """The time that each attempt of a large request gets on top."""
    return key_count * KEY_SECONDS + size_bytes / SENT_BYTES_PER_SECOND


def attempt_seconds(
    failures: int, left: float, work: float = 0.0, before: float = 0.0, pace: Pace | None = None
) -> float:
    """The timeout of an attempt that can be repeated, so that a node that hangs costs only one.

    It doubles with each of the *failures* (see `doubles_timeout`), and is never less than the one
    *before*. It grows with the latency, because retries would make a busy cluster even busier. It
    is all that is *left* if a retry could not finish.
    """
    seconds = max(backoff(failures, ATTEMPT_SECONDS, inf) + work, before)
    if pace is not None:
        # More than half would leave a retry less time than this attempt. Less would repeat more
        # requests that are only slow.
        seconds = max(seconds, min(pace.answer_seconds, left / 2))
        if pace.usual_seconds is not None and seconds + RETRY_SECONDS + pace.usual_seconds > left:
            seconds = left
    return max(0.0, min(seconds, left))


def whole_ms(seconds: float) -> int:
    """The value of ``timeout_ms`` in a command: at least 1."""
    return max(1, int(min(seconds, SENT_TIMEOUT_SECONDS_MAX) * 1000))
