"""Counts the answers to one kind of request."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvtwist.core.status.histogram import BOUNDS_SECONDS, BUCKET_COUNT, Histogram
from kvtwist.errors import NotANumber, NotLeader, OutcomeUnknown, Overloaded, Refused
from kvtwist.wire.codecs.error_codec import ANSWER_IS_FULL, pack_error, unpack_error

_LEFT_OUT: Final = pack_error(Overloaded(ANSWER_IS_FULL))


class RequestTally:
    """How many requests ended how. Each request pays for this, so it does as little as possible.

    :ivar at_once: the requests that were answered before the next one was read.
    :ivar late: the durations of the others, by bucket (`Histogram.counts`).
    :ivar parked: the long polls. They have no duration, because they wait on purpose.
    :ivar refused: the cluster works, but it cannot carry out such a request, or not at this node.
    :ivar on_answer: gets the connection, each `PendingRequest` that is answered, and the answer's
        bytes.
    """

    __slots__ = (
        "at_once",
        "late",
        "late_seconds",
        "not_done",
        "on_answer",
        "parked",
        "refused",
        "unknown",
    )

    def __init__(self) -> None:
        self.at_once = 0
        self.late = [0] * BUCKET_COUNT
        self.late_seconds = 0.0
        self.parked = 0
        self.not_done = 0
        self.refused = 0
        self.unknown = 0
        self.on_answer: Callable[[Any, Any, Any], None] | None = None

    def add_late(self, seconds: float) -> None:
        self.late[bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self.late_seconds += seconds

    def add_error(self, error: BaseException) -> None:
        """A request ended with *error*. It is also in `at_once`, `late` or `parked`."""
        is_redirect = isinstance(error, NotLeader) and bool(error.leader)
        if is_redirect or isinstance(error, (Refused, NotANumber)):
            self.refused += 1
        elif isinstance(error, OutcomeUnknown):
            self.unknown += 1
        else:
            self.not_done += 1

    def add_errors(self, packed: Sequence[bytes | None]) -> None:
        """An answer has an error or ``None`` for each of its parts. It is one request, which is
        done if all parts are."""
        by_code = {each.partition(b"\0")[0]: each for each in packed if each and each != _LEFT_OUT}
        errors = [unpack_error(each) for each in by_code.values()]
        if errors:
            unknown = [error for error in errors if isinstance(error, OutcomeUnknown)]
            self.add_error((unknown or errors)[0])

    @property
    def count(self) -> int:
        """All requests."""
        return self.at_once + sum(self.late) + self.parked

    def outcomes(self) -> dict[str, int]:
        return {
            "done": self.count - self.not_done - self.refused - self.unknown,
            "not_done": self.not_done,
            "refused": self.refused,
            "unknown": self.unknown,
        }

    def durations(self) -> Histogram:
        """Return a histogram of the durations of all requests but long polls.

        A request that was answered at once counts in the first bucket.
        """
        durations = Histogram()
        durations.counts = [self.at_once + self.late[0], *self.late[1:]]
        durations.sum_seconds = self.late_seconds
        return durations
