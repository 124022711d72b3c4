"""Runs the simulator, without and with its mutants."""

from __future__ import annotations

import gc
from types import CoroutineType

from kvtwist.core.ring import partition_of
from kvtwist.testing.garbage import collect_quietly
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.recipes import simulation
from tests.simulation.recipes.invariants import INVARIANTS, no_error
from tests.simulation.recipes.jobs import EFFECTS, FIRST, ORDERS, SECOND
from tests.simulation.recipes.mutants import MUTANTS
from tests.simulation.recipes.plan import PARTITIONS
from tests.simulation.recipes.program import ELECTION, FENCED
from tests.simulation.recipes.simulation import Simulation
from tests.simulation.recipes.simulator import FOUND_BY, SHORT, SIMULATOR
from tests.simulation.results import Failure, Report, run_alone


def run(**changes: object) -> Report:
    return run_alone(lambda: Simulation(SHORT._replace(**changes)))


def coroutines():
    """All that exist. ``isinstance`` would evaluate lazy objects, such as Django's settings."""
    return {each for each in gc.get_objects() if type(each) is CoroutineType}


class SimulationTests(RunCase):
    def test_seeds(self) -> None:
        """All recipes at once. The same seed gives the same run."""
        collect_quietly()  # the garbage of earlier tests
        first, other, again = (run(seed=seed) for seed in (0, 1, 0))
        self.assertEqual(first.digest, again.digest)
        for kind in ("fenced", "value set", "permit", "effect", "leased", "LockLost"):
            self.assertIn(kind, first.counts + other.counts, "X1")
        for _ in range(3):
            gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [], "a killed program has ended after its run")

    def test_schedules(self) -> None:
        first, again = (run(recipes=("schedules",), working=3) for _ in range(2))
        self.assertEqual(first.digest, again.digest)
        for kind in ("scheduled job", "dead scheduled job", "due_at job", "awaited result"):
            self.assertIn(kind, first.counts, "X1")

    def test_deploys(self) -> None:
        first, again = (run(recipes=("deploys",), working=3) for _ in range(2))
        self.assertEqual(first.digest, again.digest)
        for kind in ("deployed", "unfinished", "skipped times", "after fail", "commits"):
            self.assertGreater(first.counts[kind], 0, "X1")

    def test_a_failure_keeps_nothing_of_its_run(self) -> None:
        """The collector would end the run's programs, and log their errors, in a later test."""
        self.patch(simulation, "violations", lambda *_: {"no_error": "planted"})
        before = coroutines()
        failure = self.assertRaises(Failure, run, recipes=("election",), stages=1, calm_rounds=0)
        self.assertEqual(coroutines() - before, set())
        self.assertEqual(len(failure.trace.last(3).splitlines()), 3)

    def test_transactions_span_partitions(self) -> None:
        for keys in ((FIRST, ORDERS), (FIRST, EFFECTS), (FIRST, SECOND), (ELECTION, FENCED[1])):
            self.assertNotEqual(*(partition_of(key.encode(), PARTITIONS) for key in keys))

    def test_each_invariant_has_a_mutant(self) -> None:
        self.assertEqual({*FOUND_BY}, {*MUTANTS})
        names = {each.__name__ for each in (no_error, *INVARIANTS)}
        self.assertEqual({each[0] for each in FOUND_BY.values()}, names)

    def test_mutants(self) -> None:
        self.assert_caught(SIMULATOR, MUTANTS)
