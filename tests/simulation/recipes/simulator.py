"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.recipes.mutants import MUTANTS
from tests.simulation.recipes.plan import Plan, draw
from tests.simulation.recipes.simulation import Simulation

MINIMUM_PER_RUN = {
    **dict.fromkeys(("leader", "permit", "fenced", "value set", "effect", "leased"), 2.0),
    **dict.fromkeys(("CancelledError", "LockLost"), 1.0),
    **dict.fromkeys(("dead letter", "poisoned", "job lost", "work stopped"), 0.1),
    **dict.fromkeys(("scheduled job", "stored result"), 2.0),
    **dict.fromkeys(("due_at job", "awaited result", "refused result", "dead scheduled job"), 0.3),
    "steady": 0.1,
    **dict.fromkeys(("exclusive job", "unfinished", "after fail"), 0.1),
    "skipped times": 0.02,
    "stop program": 0.3,
    **{f"{fault} {kind}": 0.3 for fault in Simulation.faults for kind in ("node", "program")},
}

SHORT = Plan(0, chaos_seconds=3.0, ttl_seconds=1.0, timeout_seconds=1.0, working=1, drift=0.05)
SHORT = SHORT._replace(workers=1, lengths=(1, 1, 0), attempts_max=2)

FOUND_BY = {
    "trusts_too_long": ("one_leader", "election"),
    "permit_overwrites": ("permits_within_limit", "semaphore"),
    "fence_ignores_version": ("writes_are_fenced", "election"),
    "new_value_is_a_loss": ("no_false_loss", "election"),
    "short_delay": ("no_job_is_early", "queue"),
    "watch_begins_late": ("idle_workers_wake", "queue"),
    "turn_ignores_expiry": ("idle_workers_wake", "queue"),
    "due_by_own_clock": ("no_job_is_early", "queue"),
    "delay_is_a_ttl": ("no_job_is_late", "queue"),
    "done_is_not_fenced": ("effects_happen_once", "queue"),
    "enqueue_comes_later": ("effects_happen_once", "queue"),
    "id_is_not_checked": ("one_job_for_each_id", "queue"),
    "fence_is_the_claim": ("only_contenders_take_jobs", "queue"),
    "neighbours_crash_counts": ("only_own_faults_dead_letter", "queue"),
    "stop_counts": ("only_own_faults_dead_letter", "queue"),
    "interruption_is_free": ("runs_are_bounded", "queue"),
    "never_strict": ("runs_are_bounded", "queue"),
    "stop_waits_for_outage": ("stops_end", "queue"),
    "effects_come_first": ("effects_happen_once", "queue"),
    "schedule_is_not_fenced": ("one_job_for_each_time", "schedules"),
    "schedule_by_own_clock": ("no_time_is_early", "schedules"),
    "outage_ends_series": ("series_go_on", "schedules"),
    "dead_letter_ends_series": ("series_go_on", "schedules"),
    "scheduler_oversleeps": ("no_time_is_skipped", "schedules"),
    "due_at_by_own_clock": ("due_at_is_kept", "schedules"),
    "result_comes_first": ("results_are_committed", "schedules"),
    "skip_forgets_the_job": ("jobs_do_not_overlap", "deploys"),
    "dead_letter_blocks": ("skipping_ends", "deploys"),
    "stored_schedule_wins": ("new_schedule_holds", "deploys"),
    "fail_retries": ("fail_is_final", "deploys"),
    "registers_once": ("registrations_match", "keys"),
    "lease_outlives_its_block": ("leases_match", "keys"),
    "lost_gate_is_logged": ("no_error", "semaphore"),
}
"""The invariant, and the recipe of the runs."""
HUNTED = {mutant: invariant for mutant, (invariant, _) in FOUND_BY.items()}

LEAN = {"stages": 1, "concurrency": 0, "calm_rounds": 0, "waits_seconds": (None,)}
CROWDED = {"workers": 0, "concurrency": 4, "attempts_max": 1, "lengths": (0, 1, 1)}
FROZEN = {"only_fault": "freeze", "lengths": (0, 1, 1)}
AIMS: dict[str, dict[str, object]] = {
    "watch_begins_late": {"calm_rounds": 2},
    "turn_ignores_expiry": {"working": 3, "lengths": (1, 1, 1)},
    "delay_is_a_ttl": {"outage_seconds": 8.0},
    "effects_come_first": FROZEN | {"working": 3},
    "done_is_not_fenced": FROZEN | {"working": 3},
    "enqueue_comes_later": {"stages": 2, "working": 3},
    "fence_is_the_claim": FROZEN,
    "neighbours_crash_counts": CROWDED | {"only_fault": "kill"},
    "stop_counts": CROWDED | {"only_fault": "stop"},
    "interruption_is_free": {"interrupted": 0.2},
    "never_strict": CROWDED | {"only_fault": "kill", "strict_attempts": None},
    "stop_waits_for_outage": CROWDED | {"outage_seconds": 8.0, "working": 3},
    "schedule_is_not_fenced": {"working": 3},
    "outage_ends_series": {"outage_seconds": 8.0},
}
"""How the plan for a mutant of the queue differs from `LEAN`."""


def aim(seed: int, mutant: str) -> Plan:
    changes = LEAN | AIMS.get(mutant, {})
    return SHORT._replace(seed=seed, recipes=(FOUND_BY[mutant][1],), **changes)


SIMULATOR = Simulator("recipes", draw, Simulation, MUTANTS, MINIMUM_PER_RUN, HUNTED, 300, aim)
