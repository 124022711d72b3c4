"""Decides whether a node's disk is much slower than those of the other members.

A leader applies an entry only when its own disk has it, so one slow disk delays all partitions that
its node leads. As a follower it delays nothing. Disks are compared with each other, not with a
limit: if all are slow, no other node would lead better.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from math import inf
from statistics import median_low
from typing import Final

from kvtwist.core.backoff import backoff
from kvtwist.core.raft_terms import majority

SYNC_MS_MIN: Final = 50
"""A faster sync counts as 0 ms."""
SYNC_MS_MAX: Final = 5000
SLOW_MS: Final = 100
SLOW_FACTOR: Final = 4
"""A disk is slow if its syncs take `SLOW_MS`, and so many times those of the others."""
USUAL_COMMIT_BYTES: Final = 1 << 20
BYTES_PER_MS_MIN: Final = 10_000
"""A larger commit gets time for the rest at this rate. The others may not have that value yet."""
LAG_FACTOR: Final = 4
"""A busy reactor notices the end of a sync late. Another leader would be just as busy."""
SLOW_AFTER_SECONDS: Final = 1.5
"""Long enough for the others to report that their disks have become slow, too."""
VERY_SLOW_MS: Final = 500
VERY_SLOW_AFTER_SECONDS: Final = 4.0
"""A leader whose syncs stay so slow fails requests, which is worse than to repeat a copy."""
WELL_AFTER_SECONDS: Final = 10.0
WELL_AFTER_SECONDS_MAX: Final = 600.0
"""The wait doubles with each relapse. After so long without one, it starts again."""
SLOW_RECORD_US: Final = 250
"""Reads are slow if a record takes so long, and `SLOW_FACTOR` times as long as on other disks."""
RECORD_US_PER_LAG_MS: Final = 10
SLOW_READS_SECONDS: Final = 0.4
"""Slow reads end the leadership sooner than slow syncs, because their requests are refused."""


class Hysteresis:
    """Changes `is_slow` only after measurements have spoken against it for a while."""

    def __init__(self, slow_after_seconds: float) -> None:
        self._slow_after_seconds = slow_after_seconds
        self.is_slow = False
        self._changing_since: float | None = None
        self._relapses = 0
        self._changed_at = -WELL_AFTER_SECONDS_MAX

    def measured(self, now: float, is_changing: bool) -> None:
        """:param is_changing: whether this measurement speaks against `is_slow`."""
        seconds = self._slow_after_seconds
        if self.is_slow:
            seconds = backoff(self._relapses, WELL_AFTER_SECONDS, WELL_AFTER_SECONDS_MAX)
        if not is_changing:
            self._changing_since = None
        elif self._changing_since is None:
            self._changing_since = now
        elif now - self._changing_since >= seconds:
            self.is_slow = not self.is_slow
            if self.is_slow:
                is_relapse = now - self._changed_at < WELL_AFTER_SECONDS_MAX
                self._relapses = self._relapses + 1 if is_relapse else 0
            self._changing_since, self._changed_at = None, now

    def reset(self) -> None:
        """End `is_slow` at once."""
        self.is_slow, self._changing_since = False, None


class DiskJudge:
    """Judges the syncs of this node.

    :ivar sync_ms: the latest measurement.
    :ivar is_very_slow: whether it is slow, and has stayed over `VERY_SLOW_MS`.
    """

    def __init__(self) -> None:
        self._hysteresis = Hysteresis(SLOW_AFTER_SECONDS)
        self.sync_ms = 0
        self.is_very_slow = False
        self._very_slow_at = 0.0

    @property
    def is_slow(self) -> bool:
        return self._hysteresis.is_slow

    def measured(
        self,
        now: float,
        sync_ms: int,
        others_ms: Collection[int],
        commit_bytes: int = 0,
        lag_ms: int | None = 0,
    ) -> None:
        """:param others_ms: what the members that are alive have reported.
        :param commit_bytes: of the largest commit in this measurement.
        :param lag_ms: how late this node's timers have been; ``None`` if it is starved, and so
            cannot tell that its disk is slow.
        """
        before_ms = self.sync_ms
        self.sync_ms = min(sync_ms, SYNC_MS_MAX) if sync_ms >= SYNC_MS_MIN else 0
        if min(before_ms, self.sync_ms) < VERY_SLOW_MS:
            self._very_slow_at = now + VERY_SLOW_AFTER_SECONDS
        self.is_very_slow = self.is_slow and now >= self._very_slow_at
        limit_ms = max(SLOW_MS, SLOW_FACTOR * median_low(others_ms or [SYNC_MS_MAX]))
        if self.is_slow:
            is_changing = min(before_ms, self.sync_ms) < limit_ms / 2  # any disk has outliers
        else:
            limit_ms += max(0, commit_bytes - USUAL_COMMIT_BYTES) // BYTES_PER_MS_MIN
            is_changing = lag_ms is not None and self.sync_ms >= limit_ms + LAG_FACTOR * lag_ms
        self._hysteresis.measured(now, is_changing)


class ReadJudge:
    """Judges the reads of this node.

    A disk that was not saturated lately looks fast. So the slowest other disk counts, or equal
    disks would pass the leadership around.
    """

    def __init__(self) -> None:
        self._hysteresis = Hysteresis(SLOW_READS_SECONDS)
        self._record_us = 0

    @property
    def is_slow(self) -> bool:
        return self._hysteresis.is_slow

    def measured(
        self, now: float, record_us: int, others_us: Collection[int], lag_ms: int | None
    ) -> None:
        """:param record_us: the time for each record; 0 if the disk keeps up.
        :param lag_ms: as for `DiskJudge.measured`.
        """
        before_us, self._record_us = self._record_us, record_us
        limit_us = max(SLOW_RECORD_US, SLOW_FACTOR * max(others_us, default=inf))
        if self.is_slow:
            is_changing = min(before_us, record_us) < limit_us / 2
        else:
            is_changing = lag_ms is not None and (
                record_us >= limit_us + RECORD_US_PER_LAG_MS * lag_ms
            )
        self._hysteresis.measured(now, is_changing)


def commit_sync_ms(members: Collection[str], alive_ms: Mapping[str, int]) -> int:
    """The slowest sync that the fastest majority of a group waits for; 0 if it has no majority.

    :param alive_ms: of the members that are alive.
    """
    found, needed = (
        sorted(alive_ms[each] for each in members if each in alive_ms),
        majority(len(members)),
    )
    return found[needed - 1] if len(found) >= needed else 0
