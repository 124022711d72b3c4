"""How a simulated run ends."""

from __future__ import annotations

import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from kvtwist.testing.garbage import uncollected

LATE = "recovers_in_time"
"""The invariant of a run that has recovered late, and has passed all other checks."""


class Plan(Protocol):
    """The random choices for a run."""

    @property
    def seed(self) -> int: ...


class Trace(Protocol):
    """The events of a run."""

    def last(self, count: int, /) -> str: ...


class TraceEnd:
    """The last lines of a trace. The trace itself refers to its whole run."""

    def __init__(self, trace: Trace) -> None:
        self._lines = trace.last(200).splitlines()

    def last(self, count: int, /) -> str:
        return "\n".join(self._lines[-count:])


class Failure(Exception):
    """A run has found an error.

    :ivar seed: the seed that finds it again.
    :ivar invariant: the invariant that does not hold.
    """

    def __init__(self, plan: Plan, invariant: str, wrong: str, trace: Trace) -> None:
        super().__init__(f"seed {plan.seed}: {wrong}")
        self.plan = plan
        self.seed = plan.seed
        self.invariant = invariant
        self.wrong = wrong
        self.trace = trace

    def alone(self) -> Failure:
        """A copy without references to the run."""
        cause = self.__cause__
        why = traceback.format_exception(cause) if cause is not None else []
        alone = Failure(self.plan, self.invariant, self.wrong, TraceEnd(self.trace))
        alone.add_note("".join(why))
        return alone


@dataclass(frozen=True, slots=True)
class Report:
    """The events of a run.

    :ivar counts: the number of faults, elections, requests and so on.
    :ivar digest: equal for two runs with the same events.
    """

    seed: int
    digest: str
    counts: Counter[str] = field(default_factory=Counter)


class Simulation(Protocol):
    def run(self) -> Report: ...


def run_alone(prepare: Callable[[], Simulation]) -> Report:
    """Nothing of the run is left afterwards, also if it fails."""
    failure: Failure | None = None
    with uncollected():
        try:
            return prepare().run()
        except Failure as found:
            failure = found.alone()
    raise failure
