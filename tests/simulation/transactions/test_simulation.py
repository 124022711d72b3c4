"""Runs the simulator, without and with its mutants."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from kvtwist.testing.garbage import collect_quietly
from tests.simulation.nodes.simulation import run_alone
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.results import Failure
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.plan import draw
from tests.simulation.transactions.simulation import TransactionSimulation, run
from tests.simulation.transactions.simulator import MINIMUM_PER_RUN, SIMULATOR

SEEDS = range(40)
HUNTED_SEEDS = range(100)
"""A hunt ends at its first finding, mostly within ten."""
FIRST_SEEDS = {
    "put_ignores_locks": 7,
    "early_forget": 8,
    "snapshot_omits_intents": 12,
    "backup_of_any_moment": 5,
}
"""The longest hunts begin with a seed that has found their mutant. A stale one only costs time."""

FOUND_BY = {
    "get_ignores_locks": "strict_serializability",
    "put_ignores_locks": "strict_serializability",
    "conditions_unlocked": "strict_serializability",
    "no_index_check": "strict_serializability",
    "early_forget": "strict_serializability",
    "participant_times_out": "strict_serializability",
    "commit_ignores_locks": "strict_serializability",
    "writers_share": "strict_serializability",
    "shared_keys_expire": "strict_serializability",
    "running_is_not_open": "strict_serializability",
    "commit_in_a_later_term": "strict_serializability",
    "unknown_is_aborted": "strict_serializability",
    "failure_skips_the_session": "strict_serializability",
    "snapshot_omits_intents": "same_",
    "orphans_stay": "no_key_stays_locked",
    "backup_of_any_moment": "backups_are_whole",
}
"""How the name of the invariant begins that must find each mutant. Any other failure could come
from a mistake in the planted code."""
RACES = {
    "get_ignores_locks": (),
    "put_ignores_locks": ("late_votes",),
    "conditions_unlocked": (),
    "no_index_check": ("repeated_steps",),
    "backup_of_any_moment": (),
    "commit_ignores_locks": (),
    "writers_share": (),
    "shared_keys_expire": ("late_votes",),
    "running_is_not_open": (),
    "commit_in_a_later_term": ("returning_leader",),
    "unknown_is_aborted": ("lost_commits",),
    "failure_skips_the_session": ("lost_commits",),
}
"""The only faults of the runs with these mutants, which many requests find sooner than outages."""
ACTIONS = {
    "put_ignores_locks": ("plain_write", "write_skew", "overwrite"),
    "backup_of_any_moment": ("blind_transfer",),
    "conditions_unlocked": ("write_skew",),
    "shared_keys_expire": ("hold",),
    "commit_in_a_later_term": ("blind_transfer",),
    "failure_skips_the_session": ("transfer",),
}
"""All that the clients do in the runs with these."""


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

    def test_no_mutant_is_left_out(self) -> None:
        self.assertEqual({*FOUND_BY}, {*MUTANTS})

    def test_mutants(self) -> None:
        for name, invariant in FOUND_BY.items():
            seeds = sorted(HUNTED_SEEDS, key=lambda seed: seed != FIRST_SEEDS.get(name))
            with MUTANTS.planted(name):
                is_found = any(broken_by(name, seed).startswith(invariant) for seed in seeds)
            self.flushLoggedErrors()
            self.assertTrue(is_found, name)
        collect_quietly()  # the runs that mutants have broken off, which log more as they end
        self.flushLoggedErrors()


def broken_by(mutant: str, seed: int) -> str:
    plan = replace(
        draw(seed), backups="backup" in mutant, slow_reads=False, actions=ACTIONS.get(mutant, ())
    )
    if mutant in RACES:
        busy = {"think_seconds": 0.02, "lanes": 3, "chaos_seconds": 1.0, "partitions": 4}
        links = replace(plan.links, late=0.0)
        plan = replace(plan, faults=RACES[mutant], changes=(), heals=True, links=links, **busy)
    try:
        run_alone(lambda: TransactionSimulation(plan))
    except Failure as failure:
        return failure.invariant
    return ""
