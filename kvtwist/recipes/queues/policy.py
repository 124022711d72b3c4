"""How often a job is tried, and after which pauses."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from math import inf
from typing import Final, NamedTuple

from kvtwist.api.operations import TTL_SECONDS_MAX, Duration, checked_seconds
from kvtwist.recipes.arguments import checked_count
from kvtwist.recipes.queues.notes import Note

ATTEMPTS_MAX: Final = 5
TAKE_PAUSES_SECONDS: Final = (0.0, 1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 60.0)
WORK_PAUSES_SECONDS: Final = (5.0, 60.0, 600.0, 3600.0)
PAUSES_MAX: Final = 1000
SUSPECT_LOST: Final = 2
"""A job that has lost so many attempts in a row runs alone."""
LOST_SPARE: Final = 8
"""A job that cannot be run alone is buried after so many lost attempts beyond ``attempts_max``."""


class Policy(NamedTuple):
    """:ivar pauses_seconds: after the first failure, the second, and so on; empty: the default."""

    attempts_max: float = inf
    pauses_seconds: tuple[float, ...] = ()

    def is_spent(self, note: Note) -> bool:
        return note.counted >= self.attempts_max or note.lost >= self.attempts_max + LOST_SPARE

    def pause_seconds(self, note: Note) -> float:
        """After the failure that *note* has counted."""
        pauses = self.pauses_seconds or TAKE_PAUSES_SECONDS
        return pauses[min(max(1, note.counted), len(pauses)) - 1]

    def for_work(self) -> Policy:
        return self._replace(pauses_seconds=self.pauses_seconds or WORK_PAUSES_SECONDS)


def checked_policy(
    attempts_max: int | None, backoff: Duration | Iterable[Duration] | None
) -> Policy:
    most = inf if attempts_max is None else checked_count("attempts_max", attempts_max, 10**9)
    if backoff is None:
        return Policy(most)
    is_several = isinstance(backoff, Iterable) and not isinstance(backoff, str | bytes)
    given = islice(backoff, PAUSES_MAX) if is_several else [backoff]  # type: ignore[arg-type]
    pauses = tuple(checked_delay(each, "a pause of backoff") for each in given)
    if not pauses:
        raise ValueError("backoff is empty: it needs at least one pause, such as 0")
    return Policy(most, pauses)


def checked_delay(delay_seconds: object, name: str = "delay_seconds") -> float:
    """A negative one is what is left of a time that has passed."""
    seconds = checked_seconds(name, delay_seconds)
    if seconds > TTL_SECONDS_MAX:
        raise ValueError(f"{name} is at most {TTL_SECONDS_MAX:,}, not {seconds}")
    return max(0.0, seconds)
