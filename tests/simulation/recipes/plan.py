"""What a seed decides before the run."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

NODES = 3
PARTITIONS = 4
PROGRAMS = 3
EPOCH_SECONDS = 1e9
"""The true Unix time at which a simulation begins."""
WALL_ERRORS_SECONDS = (0.0, 0.2, -0.2, 30.0, -30.0, 86_400.0, -1e8)
"""The wall clock of a program is so far ahead."""
RECIPES = ("keys", "election", "semaphore", "queue")


class Plan(NamedTuple):
    """:ivar working: so many programs have workers. Contenders hide a lost wake-up.
    :ivar workers: the ``take`` loops of such a program, for each queue.
    :ivar concurrency: of its ``work`` for each queue, if it is not 0.
    :ivar stages: with 2, some jobs enqueue another in a second queue.
    :ivar lengths: the weights of jobs that take no time, up to 0.3 s, and up to 5 s.
    :ivar poison: the share of the jobs that kill their process.
    :ivar interrupted: the share of those whose block is always cancelled, as by a time limit.
    :ivar plain: the share of the puts that add a few jobs whose handlers just return.
    :ivar only_fault: hits only the programs with workers, for a hunt.
    :ivar freezes_seconds: for so long before the other faults, only programs with workers freeze.
    :ivar outage_seconds: all nodes are down for so long at the end of the faults.
    :ivar node_error_seconds: the wall clock of one simulated node is so far ahead.
    :ivar clock_steps: whose wall clocks step: those of the ``programs``, and also that of one
        ``node`` or of all ``nodes``.
    :ivar waits_seconds: a worker draws one for each ``take``.
    :ivar drift: a clock is so much too fast or too slow.
    :ivar recipes: ``keys`` are leases and registrations. A run with only one is much faster.
        ``schedules`` and ``deploys`` do not go with ``queue``, whose invariants must know all jobs
        of a program.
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
    concurrency: int = 2
    limit_seconds: float | None = 1.5
    grace_seconds: float = 0.2
    attempts_max: int = 3
    stages: int = 2
    lengths: tuple[int, ...] = (15, 15, 1)
    poison: float = 0.02
    outage_seconds: float = 0.0
    node_error_seconds: float = 0.0
    calm_rounds: int = 1
    only_fault: str = ""
    clock_steps: str = ""
    strict_attempts: bool | None = False
    interrupted: float = 0.0
    plain: float = 0.0
    freezes_seconds: float = 0.0

    @property
    def is_strict(self) -> bool:
        """Whether each attempt counts. The checks must not ask the product's own rule."""
        return self.attempts_max == 1 if self.strict_attempts is None else self.strict_attempts


def draw(seed: int) -> Plan:
    choice = Random(f"plan {seed}").choice
    workers, concurrency = choice(((1, 0), (2, 0), (4, 0), (0, 1), (0, 1), (0, 4), (1, 1), (2, 2)))
    recipes = choice((RECIPES, ("queue",), *((each,) for each in RECIPES)))
    plan = Plan(
        seed,
        chaos_seconds=choice((4.0, 8.0, 16.0)),
        ttl_seconds=choice((1.0, 2.0, 4.0)),
        timeout_seconds=choice((1.0, 2.0, 5.0)),
        permits=choice((1, 2, 3)),
        working=choice((1, 2, PROGRAMS)),
        workers=workers,
        waits_seconds=choice(((None,), (None,), (None, 0, 0.01, 0.3, 1), (0, 0.01, 0.3), (1,))),
        delay_seconds=choice((0.0005, 0.005)),
        drift=0.05,
        recipes=recipes,
        calm_rounds=4 if recipes == ("queue",) else 1,
        loses_node=choice((False, False, True)),
        concurrency=concurrency,
        limit_seconds=choice((None, 1.5)),
        grace_seconds=choice((0.0, 0.2, 2.0)),
        attempts_max=choice((1, 2, 3, 3)),
        stages=choice((1, 2)),
        lengths=choice(((15, 15, 1), (15, 15, 1), (4, 4, 1))),
        poison=choice((0.0, 0.0, 0.1)),
        outage_seconds=choice((0.0, 0.0, 0.0, 8.0)),
        node_error_seconds=choice((0.0, 0.0, 0.0, 0.08, -0.08, 10.0, -10.0)),
    )
    # With a second fault of the nodes' time, a job may be late by its delay.
    is_steady = not (plan.outage_seconds or plan.node_error_seconds)
    steps = ("", "node", "nodes", "nodes") if is_steady else ("", "programs")
    plan = plan._replace(
        clock_steps=choice(steps),
        strict_attempts=choice((False, False, None, True)),
        interrupted=choice((0.0, 0.1)),
        plain=choice((0.0, 0.0, 0.1)),
        recipes=recipes if "queue" in recipes else recipes + choice(((), *[("schedules",)] * 2)),
    )
    # A `take` block loses its job only if it outlives its claim, while the cluster and another
    # worker are healthy. Mixed faults almost never cause that.
    if recipes == ("queue",) and workers and choice((False, True)):
        return plan._replace(
            freezes_seconds=8.0, ttl_seconds=1.0, working=PROGRAMS, lengths=(0, 1, 1)
        )
    # Steps of all clocks call for `unschedule`, which forgets the previous job.
    if {"queue", "schedules"} & {*plan.recipes} or plan.clock_steps == "nodes":
        return plan
    return plan._replace(recipes=(*plan.recipes, "deploys"))
