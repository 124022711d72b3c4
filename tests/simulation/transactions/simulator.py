"""This simulator for `tests.simulation.campaign`."""

from dataclasses import replace

from tests.simulation.campaign import Simulator
from tests.simulation.results import Plan
from tests.simulation.transactions.faults import TARGETS
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.plan import draw
from tests.simulation.transactions.simulation import TransactionSimulation

MINIMUM_PER_RUN = {
    "entries of many writes": 0.3,
    "request: transaction: done": 10.0,
    "request: transaction: condition failed": 1.0,
    "request: transaction: not done": 0.5,
    "request: transaction: unknown": 0.5,
    "request: transaction: queued together": 0.2,
    "request: transaction: queued with own keys": 0.15,
    "request: atomic read: one round across logs": 0.3,
    "request: backup: done": 0.3,
    "request: held: done": 1.5,
    "request: held: lock lost": 1.0,
    "request: update_many: done": 0.7,
    "request: update: done": 0.7,
    "request: update: raised": 0.1,
    "request: snapshot: done": 2.0,
    "log: Commit committed": 6.0,
    "log: JointCommit": 3.0,
    "layout: shared": 0.15,
    "layout: spread": 0.05,
    "log: Commit failed": 1.0,
    "log: Resolve discarded": 2.0,
    "log: plain write met a lock": 0.1,
    "recovery: plain writes queued": 1.0,
    "recovery: wounds": 0.3,
    "recovery: steps relayed": 1.0,
    "recovery: commits taken over": 0.2,
    "recovery: questions about old intents": 0.2,
    "fault: returning_leader": 0.1,
    "fault: lost_commits": 0.3,
    "fault: late_votes": 0.3,
    "fault: late_rounds": 0.1,
    "fault: stale_leader": 0.01,
    "fault: held_up_step": 0.3,
    "fault: repeated_steps": 0.3,
    **{f"fault: aimed at {entry.__name__} {moment}": 0.02 for entry, moment in TARGETS},
    "moves": 0.1,
    "snapshots installed": 0.3,
}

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
    "round_without_barrier": "strict_serializability",
    "round_ignores_intents": "strict_serializability",
    "round_ignores_expiry": "strict_serializability",
    "only_one_round": "strict_serializability",
    "all_count_as_unchanged": "strict_serializability",
    "later_revisions_count": "strict_serializability",
    "shared_results_are_mixed_up": "strict_serializability",
    "shared_unknown_is_repeated": "strict_serializability",
    "shared_unknown_is_sent_apart": "strict_serializability",
    "snapshot_omits_intents": "same_",
    "orphans_stay": "no_key_stays_locked",
    "backup_of_any_moment": "backups_are_whole",
}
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
    "round_without_barrier": ("stale_leader",),
    "round_ignores_intents": ("held_up_step",),
    "round_ignores_expiry": ("late_rounds",),
    "only_one_round": (),
    "all_count_as_unchanged": ("late_rounds",),
    "later_revisions_count": ("late_rounds",),
    "shared_results_are_mixed_up": (),
}
"""The only faults of the runs with these mutants, which many requests find sooner than outages."""
ACTIONS = {
    "put_ignores_locks": ("plain_write", "write_skew", "overwrite"),
    "backup_of_any_moment": ("blind_transfer",),
    "conditions_unlocked": ("write_skew",),
    "shared_keys_expire": ("hold",),
    "commit_in_a_later_term": ("blind_transfer",),
    "failure_skips_the_session": ("transfer",),
    "round_without_barrier": ("snapshot", "plain_write"),
    "round_ignores_intents": ("snapshot", "blind_transfer"),
    "round_ignores_expiry": ("outlive",),
    "only_one_round": ("snapshot", "blind_transfer", "plain_write"),
    "all_count_as_unchanged": ("reread",),
    "later_revisions_count": ("reread",),
    "shared_results_are_mixed_up": ("hot_transfers",),
    "shared_unknown_is_repeated": ("updates",),
    "shared_unknown_is_sent_apart": ("hot_transfers",),
}
"""All that the clients do in the runs with these."""


def aim(seed: int, mutant: str) -> Plan:
    plan = replace(
        draw(seed), backups="backup" in mutant, slow_reads=False, actions=ACTIONS.get(mutant, ())
    )
    plan = replace(plan, disks=replace(plan.disks, late=0.0))
    if plan.switch_seconds:  # these mutants are in two-phase commit
        plan = replace(plan, groups="each", switch_seconds=0, chaos_seconds=plan.chaos_seconds - 2)
    if mutant in RACES:
        busy = {"think_seconds": 0.02, "lanes": 3, "chaos_seconds": 1.0, "partitions": 4}
        links = replace(plan.links, late=0.0)
        plan = replace(plan, faults=RACES[mutant], changes=(), heals=True, links=links, **busy)
    if mutant in ("round_without_barrier", "round_ignores_expiry"):
        # Other requests would show the reader the new leader, or overwrite the lease.
        clients = 4 if "barrier" in mutant else 1
        plan = replace(plan, lanes=1, clients=clients, chaos_seconds=3.0, replicas=3)
    return plan


SIMULATOR = Simulator(
    "transactions", draw, TransactionSimulation, MUTANTS, MINIMUM_PER_RUN, FOUND_BY, 100, aim
)
