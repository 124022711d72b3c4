"""The times of a schedule, and the ids of their jobs. It is pure, and its results are in UTC."""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from kvtwist.client.operations import checked_function, checked_seconds
from kvtwist.client.queues.scheduling.cron import checked_cron, cron_warning

Schedule: TypeAlias = str | float | timedelta | Callable[[datetime], datetime]
"""A cron expression with a time zone, an interval, or a function from one time to the next."""

NAME_BYTES_MAX: Final = 150
INTERVAL_SECONDS_MIN: Final = 0.1
INTERVAL_SECONDS_MAX: Final = 10**9
STEPS_MAX: Final = 10_000
"""A function is followed through so many missed times. Then its series begins anew."""

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_JOB_ID: Final = re.compile(r"schedule:.+@([-\d]{10}T[:.\d]+Z)", re.DOTALL)


class Times(NamedTuple):
    """A checked schedule.

    :ivar text: describes it to operators.
    :ivar after: returns the time that follows its argument.
    :ivar is_fixed: whether the times are the same from wherever one begins.
    :ivar warning: what a scheduler logs at its start, if anything.
    """

    text: str
    after: Callable[[datetime], datetime]
    is_fixed: bool = True
    warning: str = ""

    def around(self, last: datetime, now: datetime) -> tuple[datetime | None, datetime]:
        """Return the latest time after *last* and up to *now*, if any, and the time after it."""
        latest, following = None, self.after(last)
        if self.is_fixed and following <= now:  # skips most of the missed times
            span = timedelta(seconds=1)
            while (following := self.after(max(last, now - span))) > now:
                span *= 2
        steps = 0
        while following <= now:
            steps += 1
            latest = following if self.is_fixed or steps <= STEPS_MAX else now
            following = self.after(latest)
        return latest, following

    def begins_anew(self, last: datetime, now: datetime) -> bool:
        """Whether a function has more than `STEPS_MAX` times after *last* and up to *now*."""
        steps = range(STEPS_MAX + 1)
        return not self.is_fixed and all((last := self.after(last)) <= now for _ in steps)


def checked_schedule(schedule: Schedule) -> Times:
    """Return the times of *schedule*, or raise `TypeError` or `ValueError`."""
    if isinstance(schedule, str):
        after = checked_cron(schedule)
        return Times(" ".join(schedule.split()), after, warning=cron_warning(schedule))
    if callable(schedule):
        checked_function("schedule", schedule)
        name = getattr(schedule, "__name__", type(schedule).__name__)
        return Times(f"function {name}", partial(_after_by_function, schedule), is_fixed=False)
    seconds = checked_seconds("a schedule that is no cron expression or function", schedule)
    if not INTERVAL_SECONDS_MIN <= seconds <= INTERVAL_SECONDS_MAX:
        raise ValueError(
            f"the interval of a schedule is between {INTERVAL_SECONDS_MIN} and "
            f"{INTERVAL_SECONDS_MAX:,} seconds, not {seconds:g}"
        )
    step = timedelta(seconds=seconds)
    return Times(f"every {seconds:.10g} s", lambda time: time + step - (time - _EPOCH) % step)


def checked_name(name: str) -> str:
    """Return the name of a schedule, or raise `TypeError` or `ValueError`."""
    if not isinstance(name, str):
        raise TypeError(f"the name of a schedule is a str, not {type(name).__name__}")
    if not 1 <= (size := len(name.encode())) <= NAME_BYTES_MAX:
        raise ValueError(f"the name of a schedule has 1 to {NAME_BYTES_MAX} bytes, not {size:,}")
    return name


def job_id(name: str, time: datetime) -> str:
    """Return the id of a scheduled job. It has the time, because a job may have no metadata."""
    return f"schedule:{name}@{time.replace(tzinfo=None).isoformat()}Z"


def time_of_job(id: str) -> datetime | None:
    """Return the time in the id of a scheduled job; ``None`` for any other job."""
    if found := _JOB_ID.fullmatch(id):
        with suppress(ValueError):
            return datetime.fromisoformat(found[1])
    return None


def _after_by_function(function: Callable[[datetime], object], time: datetime) -> datetime:
    found = function(time)
    if not isinstance(found, datetime) or found.utcoffset() is None:
        raise TypeError(f"a schedule must return a datetime with a time zone, not {found!r}")
    if found <= time:
        raise ValueError(f"a schedule must return a later time than {time}, not {found}")
    return found.astimezone(UTC)
