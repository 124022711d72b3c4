"""Runs the simulator, without and with its mutants."""

from __future__ import annotations

from collections import Counter

from tests.simulation.campaign import hunt
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.results import Failure
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.simulation import run
from tests.simulation.transactions.simulator import MINIMUM_PER_RUN, SIMULATOR

SEEDS = range(20)
HUNTED_SEEDS = range(80)
"""A hunt ends at its first finding, mostly within ten."""

FOUND_BY = {
    "get_ignores_locks": {"strict_serializability"},
    "put_ignores_locks": {"strict_serializability"},
    "conditions_unlocked": {"strict_serializability"},
    "no_index_check": {"strict_serializability", "backups_are_whole"},
    "early_forget": {"strict_serializability", "backups_are_whole"},
    "participant_times_out": {"strict_serializability", "backups_are_whole"},
    "snapshot_omits_intents": {
        "same_state_everywhere",
        "same_answer_everywhere",
        "replicas_do_not_stop",
    },
    "orphans_stay": {"no_key_stays_locked"},
    "backup_of_any_moment": {"backups_are_whole"},
}
"""The invariants that may find each mutant. With another one, the planted code may be broken."""


class SimulationTests(RunCase):
    def test_seeds(self) -> None:
        counts: Counter[str] = Counter()
        for seed in SEEDS:
            try:
                counts.update(run(seed).counts)
            except Failure as failure:
                self.fail(f"{failure}\nagain: {SIMULATOR.replay_command(seed)}")
        for name, per_run in MINIMUM_PER_RUN.items():
            needed = per_run * len(SEEDS) / 2 if per_run >= 0.2 else 0
            self.assertGreaterEqual(counts[name], needed, f"X1: too little of {name}")

    def test_repeatable(self) -> None:
        self.assertEqual(run(1).digest, run(1).digest)

    def test_mutants(self) -> None:
        self.assertEqual({*FOUND_BY}, {*MUTANTS})
        for name, invariants in FOUND_BY.items():
            found = hunt(SIMULATOR, name, HUNTED_SEEDS, enough=1)
            self.flushLoggedErrors()
            self.assertTrue(found.invariants.keys() & invariants, str(found))
