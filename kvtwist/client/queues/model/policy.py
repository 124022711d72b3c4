"""How often a job is tried, and after which pauses."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from hashlib import blake2b
from itertools import islice
from math import inf
from typing import Final, NamedTuple

from kvtwist.client.operations import TTL_SECONDS_MAX, Duration, checked_seconds
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.recipes.arguments import checked_count

ATTEMPTS_MAX: Final = 5
JITTER: Final = 0.5
TAKE_PAUSES_SECONDS: Final = (0.0, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0)
WORK_PAUSES_SECONDS: Final = (5.0, 60.0, 600.0, 3600.0)
OUTAGE_PAUSE_SECONDS: Final = 5.0
PAUSES_MAX: Final = 1000
SUSPECT_LOST: Final = 2
"""So many crashes of a job do not count. After so many in a row, it runs alone."""
UNCOUNTED_SPARE: Final = 8
"""A job is a dead letter after so many lost or interrupted attempts beyond ``attempts_max``."""


class Policy(NamedTuple):
    """The arguments of ``queue``.

    :ivar pauses_seconds: after the first failure, the second, and so on; empty: the default.
    :ivar jitter: each of those pauses is longer by up to this fraction.
    :ivar isolates: whether a job that was in several crashes runs alone.
    """

    attempts_max: float = inf
    pauses_seconds: tuple[float, ...] = ()
    strict_attempts: bool | None = None
    jitter: float = 0.0
    isolates: bool = True

    @property
    def is_strict(self) -> bool:
        """Whether each attempt that has begun counts, unless the program releases the job."""
        return self.attempts_max == 1 if self.strict_attempts is None else self.strict_attempts

    @property
    def is_once(self) -> bool:
        """Whether it says "at most once", which the queue's new jobs then carry to any worker."""
        return self.attempts_max == 1 and self.is_strict

    def is_spent(self, metadata: JobMetadata) -> bool:
        """Whether the job has had its last attempt."""
        uncounted_max = self.attempts_max + UNCOUNTED_SPARE
        return (
            metadata.counted >= self.attempts_max
            or metadata.lost + metadata.interrupted >= uncounted_max
        )

    def failure_pause_seconds(self, metadata: JobMetadata, stored_id: bytes) -> float:
        """The jitter is a hash of the job and its attempt, so the log and the write agree."""
        seconds = _pause_seconds(self.pauses_seconds or TAKE_PAUSES_SECONDS, metadata.counted)
        if not self.jitter:
            return seconds
        digest = blake2b(b"%s %d" % (stored_id, metadata.attempt), digest_size=4).digest()
        extra_seconds = seconds * self.jitter * int.from_bytes(digest) / 2**32
        return min(seconds + int(extra_seconds * 1000) / 1000, TTL_SECONDS_MAX)

    def interruption_pause_seconds(self, metadata: JobMetadata) -> float:
        """It ignores the backoff, so that one deployment delays no job."""
        return _pause_seconds(TAKE_PAUSES_SECONDS, metadata.interrupted)

    def for_work(self) -> Policy:
        """The same with the defaults of ``work``, in the place of those of ``take``."""
        return self._replace(pauses_seconds=self.pauses_seconds or WORK_PAUSES_SECONDS)


def _pause_seconds(pauses: tuple[float, ...], times: int) -> float:
    return pauses[min(max(1, times), len(pauses)) - 1]


def checked_policy(
    attempts_max: int | None,
    backoff: Duration | Iterable[Duration] | None,
    strict_attempts: bool | None,
    jitter: float = JITTER,
) -> Policy:
    most = inf if attempts_max is None else checked_count("attempts_max", attempts_max, 10**9)
    if not isinstance(strict_attempts, bool | None):
        raise TypeError(f"strict_attempts is True, False or None, not {strict_attempts!r}")
    if backoff is None:
        return Policy(most, (), strict_attempts, checked_jitter(jitter))
    is_several = isinstance(backoff, Iterable) and not isinstance(backoff, str | bytes)
    given = islice(backoff, PAUSES_MAX) if is_several else [backoff]  # type: ignore[arg-type]
    pauses = tuple(checked_delay(each, "a pause of backoff") for each in given)
    if not pauses:
        raise ValueError("backoff is empty: it needs at least one pause, such as 0")
    return Policy(most, pauses, strict_attempts, checked_jitter(jitter))


def checked_jitter(jitter: object) -> float:
    usage = "jitter is a fraction of the pause from 0 to 1, such as 0.5"
    if isinstance(jitter, bool) or not isinstance(jitter, int | float):
        raise TypeError(f"{usage}, not {type(jitter).__name__}")
    if not 0 <= jitter <= 1:
        raise ValueError(f"{usage}, not {jitter}")
    return float(jitter)


def checked_delay(delay_seconds: object, name: str = "delay_seconds") -> float:
    """A negative one is what is left of a time that has passed."""
    seconds = checked_seconds(name, delay_seconds)
    if seconds > TTL_SECONDS_MAX:
        raise ValueError(f"{name} is at most {TTL_SECONDS_MAX:,}, not {seconds}")
    return max(0.0, seconds)


def checked_due_time(due_at: datetime | None, delay_seconds: float) -> float | None:
    """Return *due_at* in Unix seconds."""
    if due_at is None:
        return None
    if not isinstance(due_at, datetime):
        raise TypeError(f"due_at is a datetime, not {type(due_at).__name__}")
    if due_at.utcoffset() is None:
        raise ValueError("due_at needs a time zone: use datetime.now(UTC), or call astimezone()")
    if delay_seconds:
        raise ValueError("a job has due_at or delay_seconds, but not both")
    return due_at.timestamp()
