"""Runs the simulator, without and with its mutants."""

from __future__ import annotations

import gc

from kvtwist.core.ring import partition_of
from tests.simulation.nodes.simulation import run_alone
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.recipes.invariants import INVARIANTS, no_error
from tests.simulation.recipes.mutants import MUTANTS
from tests.simulation.recipes.plan import PARTITIONS, Plan
from tests.simulation.recipes.program import EFFECTS, ELECTION, FENCED, ORDERS, QUEUE
from tests.simulation.recipes.simulation import Simulation
from tests.simulation.results import Failure, Report

SHORT = Plan(0, chaos_seconds=3.0, ttl_seconds=1.0, timeout_seconds=1.0, working=1, drift=0.05)
HUNTED_SEEDS = 300

FOUND_BY = {
    "trusts_too_long": ("one_leader", "election", 2),
    "permit_overwrites": ("permits_within_limit", "semaphore", 0),
    "fence_ignores_version": ("writes_are_fenced", "election", 11),
    "new_value_is_a_loss": ("no_false_loss", "election", 0),
    "short_delay": ("no_job_is_early", "queue", 0),
    "watch_begins_late": ("idle_workers_wake", "queue", 0),
    "effects_come_first": ("effects_happen_once", "queue", 14),
    "registers_once": ("registrations_match", "keys", 1),
    "lease_outlives_its_block": ("leases_match", "keys", 1),
    "lost_gate_is_logged": ("no_error", "semaphore", 1),
}
"""The invariant, the recipe of the runs, and the seed at which the hunt begins, to save time."""


def run(**changes: object) -> Report:
    return run_alone(lambda: Simulation(SHORT._replace(**changes)))


def broken_by(recipe: str, seed: int) -> str:
    try:
        run(seed=seed, recipes=(recipe,))
    except Failure as failure:
        return failure.invariant
    return ""


class SimulationTests(RunCase):
    def test_seeds(self) -> None:
        """All recipes at once. The same seed gives the same run."""
        first, other, again = (run(seed=seed) for seed in (0, 1, 0))
        self.assertEqual(first.digest, again.digest)
        for kind in ("fenced", "value set", "permit", "effect", "leased", "LockLost"):
            self.assertIn(kind, first.counts + other.counts, "X1")
        for _ in range(3):
            gc.collect()
        self.assertEqual(self.flushLoggedErrors(), [], "a killed program has ended after its run")

    def test_transactions_span_partitions(self) -> None:
        for keys in ((QUEUE, ORDERS), (QUEUE, EFFECTS), (ELECTION, FENCED[1])):
            self.assertNotEqual(*(partition_of(key.encode(), PARTITIONS) for key in keys))

    def test_each_invariant_has_a_mutant(self) -> None:
        self.assertEqual({*FOUND_BY}, {*MUTANTS})
        names = {each.__name__ for each in (no_error, *INVARIANTS)}
        self.assertEqual({each[0] for each in FOUND_BY.values()}, names)

    def test_mutants(self) -> None:
        for name, (invariant, recipe, first) in FOUND_BY.items():
            seeds = range(first, first + HUNTED_SEEDS)
            with MUTANTS.planted(name):
                is_found = any(broken_by(recipe, seed) == invariant for seed in seeds)
            self.flushLoggedErrors()
            self.assertTrue(is_found, name)
