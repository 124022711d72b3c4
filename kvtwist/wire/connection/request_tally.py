"""Counts the answers to one kind of request."""

from __future__ import annotations

from bisect import bisect_left

from kvtwist.core.status.histogram import BOUNDS_SECONDS, BUCKET_COUNT, Histogram
from kvtwist.errors import NotANumber, OutcomeUnknown, Refused


class RequestTally:
    """How many requests ended how. Each request pays for this, so it does as little as possible.

    :ivar at_once: the requests that were answered before the next one was read.
    :ivar late: the durations of all others, by bucket (`Histogram.counts`).
    :ivar refused: the cluster works, but it cannot carry out such a request.
    """

    __slots__ = ("at_once", "late", "late_seconds", "not_done", "refused", "unknown")

    def __init__(self) -> None:
        self.at_once = 0
        self.late = [0] * BUCKET_COUNT
        self.late_seconds = 0.0
        self.not_done = 0
        self.refused = 0
        self.unknown = 0

    def add_late(self, seconds: float) -> None:
        self.late[bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self.late_seconds += seconds

    def add_error(self, error: BaseException) -> None:
        """A request ended with *error*. It is also in `at_once` or `late`."""
        if isinstance(error, (Refused, NotANumber)):
            self.refused += 1
        elif isinstance(error, OutcomeUnknown):
            self.unknown += 1
        else:
            self.not_done += 1

    @property
    def count(self) -> int:
        """All requests."""
        return self.at_once + sum(self.late)

    def outcomes(self) -> dict[str, int]:
        return {
            "done": self.count - self.not_done - self.refused - self.unknown,
            "not_done": self.not_done,
            "refused": self.refused,
            "unknown": self.unknown,
        }

    def durations(self) -> Histogram:
        """Of all requests. An answer at once takes less than the first bound."""
        durations = Histogram()
        durations.counts = [self.at_once + self.late[0], *self.late[1:]]
        durations.sum_seconds = self.late_seconds
        return durations
