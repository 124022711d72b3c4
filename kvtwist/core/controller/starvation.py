"""Decides whether a node is starved: whether it gets much less CPU time than the other members.

Late timers do not show that, because a busy leader has them too. Nor does the CPU time that the
members use, because followers need less, and may have the same limit. So all do the same work:

1. A node is *delayed* if its timers are late although it uses little CPU time.
2. While a member is delayed or starved, each one *spins* now and then: for one sample it takes all
   CPU time that it can get, and then reports that share.
3. A delayed node is starved if at least half of the others get `STARVED_FACTOR` times its share. It
   stays so until a spin shows less than half of that factor.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf
from statistics import median_high
from typing import Final, NamedTuple

SAMPLE_SECONDS: Final = 0.5
LATE_PART_MIN: Final = 0.2
"""A sample counts as late if a tick was overdue for this part of it."""
LATE_SAMPLES_MIN: Final = 2
"""A single pause of the process makes only one sample late."""
STARVED_FACTOR: Final = 4
SPIN_EVERY_SECONDS: Final = 10.0
CORE: Final = 1000
"""The share of a whole core. A node's reactor cannot use more."""


class CpuReport(NamedTuple):
    """What a member tells the others.

    :ivar share: of a core in thousandths, by a recent spin; 0 if there was none.
    :ivar wants_shares: whether it is delayed or starved.
    """

    share: int = 0
    wants_shares: bool = False
    is_starved: bool = False


class CpuJudge:
    """Judges the CPU time of this node.

    :ivar is_spinning: whether the caller must keep the process busy.
    """

    def __init__(self, tick_seconds: float) -> None:
        self.is_spinning = self.is_starved = False
        self._tick_seconds = tick_seconds
        self._ticked_at = self._spun_at = -inf
        self._began = self._cpu_seconds = self._late_seconds = 0.0  # of the running sample
        self._late_samples = self._share = 0

    @property
    def report(self) -> CpuReport:
        is_delayed = self._late_samples >= LATE_SAMPLES_MIN
        return CpuReport(self._share, is_delayed or self.is_starved, self.is_starved)

    def tick(self, now: float, cpu_seconds: float, others: Collection[CpuReport]) -> None:
        """Take in one tick.

        :param cpu_seconds: that the process has used so far.
        :param others: from the members that are alive. Empty reports may be left out.
        """
        before, self._ticked_at = self._ticked_at, now
        if before == -inf:
            self._begin_sample(now, cpu_seconds)
            return
        self._late_seconds += max(0.0, now - before - self._tick_seconds)
        if now - self._began >= SAMPLE_SECONDS:
            self._end_sample(now, cpu_seconds)
        if not (others or self._share or self._late_samples):
            return  # nearly always
        if not self.is_spinning and now - self._spun_at >= SPIN_EVERY_SECONDS:
            if any(each.wants_shares for each in (self.report, *others)):
                self.is_spinning = True
                self._begin_sample(now, cpu_seconds)
            else:
                self._share = 0
        shares = [0 if each.wants_shares else each.share for each in others if each.share]
        if self._share and self.report.wants_shares:
            factor = STARVED_FACTOR / 2 if self.is_starved else STARVED_FACTOR
            usual = median_high(shares) if shares else CORE * self.is_starved
            self.is_starved = factor * self._share <= usual

    def _begin_sample(self, now: float, cpu_seconds: float) -> None:
        self._began, self._cpu_seconds, self._late_seconds = now, cpu_seconds, 0.0

    def _end_sample(self, now: float, cpu_seconds: float) -> None:
        seconds = now - self._began
        share = max(1, min(CORE, round(CORE * (cpu_seconds - self._cpu_seconds) / seconds)))
        if self.is_spinning:  # under a limit, the spin itself makes timers late
            self.is_spinning, self._share, self._spun_at = False, share, now
        elif self._late_seconds < LATE_PART_MIN * seconds or STARVED_FACTOR * share > CORE:
            self._late_samples = 0
        else:
            self._late_samples += 1
            if self._late_samples == LATE_SAMPLES_MIN and self._share >= STARVED_FACTOR * share:
                self._spun_at = -inf  # the last spin is from before this delay
        self._begin_sample(now, cpu_seconds)
