"""Measures how fast the disk reads records for requests, and whether it is the bottleneck.

The times are those on the reader thread, so a busy reactor does not look like a slow disk.
"""

from __future__ import annotations

from collections.abc import Callable
from math import exp, inf
from typing import Final

GIL_SECONDS: Final = 0.005
"""So much of each read is ignored, because the thread may wait so long for the GIL."""
RECORD_SECONDS_MIN: Final = 0.0002
"""With a faster disk, a node runs out of CPU time first."""
MEAN_SECONDS: Final = 0.2
"""The utilization is a moving average over about this time."""
UTILIZATION_MAX: Final = 0.5
SATURATED_SECONDS: Final = 1.0
"""The disk counts as saturated for so long after its utilization was above the limit."""
_KEPT_SHARE: Final = 0.75
"""Of the earlier reads, in the mean time for a record."""


class ReadLoad:
    """Call `begin` and `end` for each read.

    :param seconds: a monotonic clock.

    :ivar record_seconds: the mean time for a record in the latest reads; 0 for a fast disk.
    :ivar measured_at: when the last read ended.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._open_count = 0
        self._utilization = self._busy_seconds = self._records = 0.0
        self._saturated_until = -inf
        self._began_at = self.measured_at = 0.0
        self.record_seconds = 0.0

    @property
    def is_saturated(self) -> bool:
        """Whether the disk is slow, and busy most of the time. A read that hangs prolongs that."""
        if not self.record_seconds:
            return False
        return (self._began_at if self._open_count else self._seconds()) < self._saturated_until

    def begin(self) -> None:
        if not self._open_count:
            self._began_at = self._seconds()
        self._open_count += 1

    def end(self, job_seconds: float, records: int) -> None:
        """A read of so many *records* has kept the thread for *job_seconds*."""
        now, busy_seconds = self._seconds(), max(0.0, job_seconds - GIL_SECONDS)
        elapsed_seconds = max(now - self.measured_at, job_seconds, 1e-6)
        self._open_count -= 1
        self._began_at = self.measured_at = now
        weight = 1 - exp(-elapsed_seconds / MEAN_SECONDS)
        self._utilization += weight * (busy_seconds / elapsed_seconds - self._utilization)
        if self._utilization > UTILIZATION_MAX:
            self._saturated_until = now + SATURATED_SECONDS
        self._busy_seconds = _KEPT_SHARE * self._busy_seconds + busy_seconds
        self._records = _KEPT_SHARE * self._records + max(1, records)
        mean_seconds = self._busy_seconds / self._records
        self.record_seconds = mean_seconds if mean_seconds >= RECORD_SECONDS_MIN else 0.0
