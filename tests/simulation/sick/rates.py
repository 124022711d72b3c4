"""Tells a cell that is late by chance from a regression.

Rule 1. A run that breaks a check beyond `LATENESS` has FAILED, with any seed.

Rule 2. A late run is repeated with a longer sickness. If it never recovers, it has FAILED too.

Rule 3. A late cell gets a `Sample` of further seeds with the same severity, of which few may be
late. A leader that loses packets always gets one, because its usual rate is not far below that of a
regression.
"""

from typing import NamedTuple

from tests.simulation.sick.cell import STEADY_SECONDS, Cell, Plan, Result
from tests.simulation.sick.checks import LATENESS, failed_checks, has_few_failures
from tests.simulation.sick.sicknesses import LINK, ROWS, SICK

RECOVERED_SECONDS = 50.0
"""By then, a longer run must have recovered."""
SEEDS, LATE_MAX = 12, 5
OFTEN_LATE, OFTEN_LATE_MAX = ("narrow-link-large-values", "leader", "each"), 8
"""At low severities, sound code is late in a third of this cell's runs."""
LOSSY = Plan("lossy-link", seconds=13.0, severity=0.87)
"""The leader loses 16 % of its packets."""
LOSSY_SEEDS, LOSSY_LATE_MAX = 60, 8


class Run(NamedTuple):
    """:ivar failed: the names of the checks that *result* breaks."""

    plan: Plan
    result: Result
    failed: list[str]

    @property
    def verdict(self):
        return "" if not self.failed else "late" if {*self.failed} <= LATENESS else "FAILED"


class Sample(NamedTuple):
    """Runs of one cell, of which *late_max* may be late."""

    plans: list[Plan]
    late_max: int


def run(plan):
    result = Cell(plan).run()
    found = Run(plan, result, failed_checks(plan, result))
    if found.verdict == "late" and ROWS[plan.row].kind in (SICK, LINK):
        longer = plan._replace(seconds=STEADY_SECONDS)
        if not has_few_failures(longer, Cell(longer).run(), RECOVERED_SECONDS):
            found.failed.append("the cluster recovers")
    return found


def sample_after(late):
    plan = late.plan._replace(severity=late.result.severity)
    is_often_late = (plan.row, plan.place, plan.groups) == OFTEN_LATE
    return Sample(_next_seeds(plan, SEEDS), OFTEN_LATE_MAX if is_often_late else LATE_MAX)


def lossy_sample(seed):
    return Sample(_next_seeds(LOSSY._replace(seed=seed), LOSSY_SEEDS), LOSSY_LATE_MAX)


def _next_seeds(plan, count):
    return [plan._replace(seed=plan.seed + 1 + number) for number in range(count)]
