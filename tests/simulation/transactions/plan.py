"""The random choices for a run. It is short, so that there can be many."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.serializability.teller import WITH_BURSTS
from tests.simulation.nodes import plan as of_nodes
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.surroundings import WATCHED_VALUE_BYTES_MAX

FAULTS = {
    "aimed_fault": 0.8,
    "held_up_step": 0.8,
    "repeated_steps": 0.8,
    "late_rounds": 0.4,
    "stale_leader": 0.2,
}
"""What `tests.simulation.transactions.faults.Saboteur` adds, and in which share of the runs."""
THEMES = (
    ("hold",),
    ("hold", "write_skew"),
    ("shuttle", "audit", "reread"),
    ("update_many", "overlapping_updates", "updates", "transfer"),
    ("snapshot", "shuttle", "file"),
    ("snapshot", "outlive", "hold"),
)
"""Some runs have only these actions, which then meet each other and the faults more often."""


def draw(seed: int) -> Plan:
    """Make the plan for *seed*."""
    plan, random = of_nodes.draw(seed), Random(f"transactions {seed}")
    own = [each for each, share in FAULTS.items() if random.random() < share]
    usual = random.sample(plan.faults, min(len(plan.faults), 3))
    mixed = WITH_BURSTS if Random(f"hot {seed}").random() < 0.5 else ()
    return replace(
        plan,
        nodes=random.choice((3, 3, 3, 4)),
        spares=1,
        partitions=random.choice((2, 2, 2, 4)),
        replicas=random.choice((1, *[3] * 9)),
        chaos_seconds=random.choice((1.5, 2.5)) + 2 * bool(plan.switch_seconds),
        switch_seconds=min(plan.switch_seconds, 1.0),
        faults=(*usual, *own, *own),
        changes=plan.changes if random.random() < 0.25 else (),
        fault_seconds=random.choice((0.25, 0.5, 0.8)),
        heals=random.random() < 0.85,
        falls_silent=False,
        clients=2,
        lanes=random.choice((2, 3)),
        stock_clients=0,
        think_seconds=random.choice((0.05, 0.1)),
        timeouts_seconds=random.choice(((2.0,), (2.0, 0.3), (1.0, 0.3))),
        locks=False,
        lasting=(),
        cache_share_bytes=0,
        # A clone suspends the patch of `Partition.submit_read`, which would end slow reads.
        once=tuple(each for each in plan.once if each not in of_nodes.SECOND_CLUSTERS),
        backups=random.random() < 0.4,
        actions=random.choice(THEMES) if random.random() < 0.3 else mixed,
        slow_reads=random.random() < 0.25,
        value_bytes=random.choice((20, 20, WATCHED_VALUE_BYTES_MAX + 1)),
    )
