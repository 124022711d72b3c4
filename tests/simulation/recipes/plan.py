"""What a seed decides before the run."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

NODES = 3
PARTITIONS = 4
PROGRAMS = 3
RECIPES = ("keys", "election", "semaphore", "queue")


class Plan(NamedTuple):
    """:ivar working: so many programs have *workers* each. Rivals hide a lost wake-up.
    :ivar waits_seconds: a worker draws one for each ``take``.
    :ivar drift: a clock is so much too fast or too slow.
    :ivar recipes: ``keys`` are leases and registrations. A run with only one is much faster.
    :ivar loses_node: one is killed for good at the end of the faults.
    """

    seed: int
    chaos_seconds: float = 10.0
    ttl_seconds: float = 2.0
    timeout_seconds: float = 2.0
    permits: int = 2
    working: int = PROGRAMS
    workers: int = 2
    waits_seconds: tuple[float | None, ...] = (None, 0.3)
    delay_seconds: float = 0.0005
    drift: float = 0.0
    recipes: tuple[str, ...] = RECIPES
    loses_node: bool = False


def draw(seed: int) -> Plan:
    choice = Random(f"plan {seed}").choice
    return Plan(
        seed,
        chaos_seconds=choice((4.0, 8.0, 16.0)),
        ttl_seconds=choice((1.0, 2.0, 4.0)),
        timeout_seconds=choice((1.0, 2.0, 5.0)),
        permits=choice((1, 2, 3)),
        working=choice((1, 2, PROGRAMS)),
        workers=choice((1, 2, 4)),
        waits_seconds=choice(((None,), (None,), (None, 0, 0.01, 0.3), (0, 0.01, 0.3))),
        delay_seconds=choice((0.0005, 0.005)),
        drift=0.05,
        recipes=choice((RECIPES, ("queue",), *((each,) for each in RECIPES))),
        loses_node=choice((False, False, True)),
    )
