"""Measures how fast the disk reads records for requests, and whether it is the bottleneck.

The times are those of `kvtwist.storage.engine.Engine.waited_seconds`, so neither a busy reactor nor
the decoding of large values looks like a slow disk.
"""

from __future__ import annotations

from collections import deque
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
_READ_WEIGHT_MAX: Final = 0.25
"""The share of one read in both averages. So it takes three slow reads to saturate a disk."""


class ReadLoad:
    """Call `begin` and `end` for each read.

    :ivar record_seconds: the mean time for a record in the latest reads; 0 for a fast disk.
    :ivar read_count: of the reads that have ended.
    """

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self.read_count = 0
        self._open_records: deque[int] = deque()
        self._utilization = self._waited_seconds = self._records = 0.0
        self._saturated_at = self._ended_at = self._began_at = self._job_began_at = -inf
        self.record_seconds = 0.0

    @property
    def is_saturated(self) -> bool:
        """Whether the disk is slow, and busy most of the time. A read that hangs prolongs that."""
        if not self.record_seconds:
            return False
        now = self._began_at if self._open_records else self._seconds()
        return abs(now - self._saturated_at) < SATURATED_SECONDS  # the clock may be set back

    @property
    def is_reading(self) -> bool:
        return len(self._open_records) > 0

    @property
    def open_seconds(self) -> float:
        """For how long the thread has been in one job, while a read waits for that to end."""
        if not self._open_records:
            return 0.0
        return self._seconds() - max(self._began_at, self._job_began_at)

    @property
    def open_records(self) -> int:
        """About how many records the oldest open read needs."""
        return self._open_records[0]

    def begin(self, records: int) -> None:
        """A read of about so many *records* waits for the thread."""
        if not self._open_records:
            self._began_at = self._seconds()
        self._open_records.append(max(1, records))

    def note_job(self) -> None:
        """Call it on the thread before each job, also one that reads no records."""
        self._job_began_at = self._seconds()

    def end(self, waited_seconds: float, records: int) -> None:
        """A read of so many *records* has waited so long for the disk."""
        now, busy_seconds = self._seconds(), max(0.0, waited_seconds - GIL_SECONDS)
        idle_seconds = max(0.0, now - self._ended_at - busy_seconds)
        self._open_records.popleft()
        self.read_count += 1
        self._began_at = self._ended_at = now
        self._utilization *= exp(-idle_seconds / MEAN_SECONDS)
        weight = min(_READ_WEIGHT_MAX, 1 - exp(-busy_seconds / MEAN_SECONDS))
        self._utilization += weight * (1 - self._utilization)
        if self._utilization > UTILIZATION_MAX:
            self._saturated_at = now
        self._waited_seconds += _READ_WEIGHT_MAX * (busy_seconds - self._waited_seconds)
        self._records += _READ_WEIGHT_MAX * (max(1, records) - self._records)
        mean_seconds = self._waited_seconds / self._records
        self.record_seconds = mean_seconds if mean_seconds >= RECORD_SECONDS_MIN else 0.0
