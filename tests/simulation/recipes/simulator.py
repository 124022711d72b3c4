"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.recipes.mutants import MUTANTS
from tests.simulation.recipes.plan import Plan, draw
from tests.simulation.recipes.simulation import Simulation

MINIMUM_PER_RUN = {
    **dict.fromkeys(("leader", "permit", "fenced", "value set", "effect", "leased"), 2.0),
    **dict.fromkeys(("CancelledError", "LockLost"), 1.0),
    "dead letter": 0.1,
    **{f"{fault} {kind}": 0.3 for fault in Simulation.faults for kind in ("node", "program")},
}

SHORT = Plan(0, chaos_seconds=3.0, ttl_seconds=1.0, timeout_seconds=1.0, working=1, drift=0.05)

FOUND_BY = {
    "trusts_too_long": ("one_leader", "election"),
    "permit_overwrites": ("permits_within_limit", "semaphore"),
    "fence_ignores_version": ("writes_are_fenced", "election"),
    "new_value_is_a_loss": ("no_false_loss", "election"),
    "short_delay": ("no_job_is_early", "queue"),
    "watch_begins_late": ("idle_workers_wake", "queue"),
    "effects_come_first": ("effects_happen_once", "queue"),
    "registers_once": ("registrations_match", "keys"),
    "lease_outlives_its_block": ("leases_match", "keys"),
    "lost_gate_is_logged": ("no_error", "semaphore"),
}
"""The invariant, and the recipe of the runs."""
HUNTED = {mutant: invariant for mutant, (invariant, _) in FOUND_BY.items()}


def aim(seed: int, mutant: str) -> Plan:
    return SHORT._replace(seed=seed, recipes=(FOUND_BY[mutant][1],))


SIMULATOR = Simulator("recipes", draw, Simulation, MUTANTS, MINIMUM_PER_RUN, HUNTED, 300, aim)
