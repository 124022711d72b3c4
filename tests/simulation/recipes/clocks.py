"""Steps wall clocks during the faults. Afterwards those of the nodes are right again."""

from __future__ import annotations

from random import Random
from typing import Any

from kvtwist.client.queues.finding.clock import DELAY_AGE_SECONDS
from tests.simulation.recipes.notes import Notes
from tests.simulation.recipes.plan import WALL_ERRORS_SECONDS, Plan

NODE_ERRORS_SECONDS = (0.0, 3600.0, 86_400.0, -3600.0)


async def step_clocks(world: Any) -> None:
    """:param world: a `tests.simulation.recipes.simulation.Simulation`."""
    steps, random = world.plan.clock_steps, Random(f"clocks {world.plan.seed}")
    machines = {"programs": [], "node": [random.choice(world.machines)], "nodes": world.machines}

    def set_nodes(error_seconds: float) -> None:
        for machine in machines[steps]:
            world.note("clock step", steps, error_seconds - machine.wall_error_seconds)
            machine.wall_error_seconds = error_seconds

    while world.phase == "faults":
        set_nodes(random.choice(NODE_ERRORS_SECONDS))
        for program in world.programs():
            program.wall_error_seconds = random.choice(WALL_ERRORS_SECONDS)
        await world.sleep(random.uniform(0, 4))
    set_nodes(0.0)


def promised_delays(notes: Notes, plan: Plan) -> list[Any]:
    """The notes of delays, as far as they bind while the clocks of nodes step.

    A TTL may then end a delay, and it is as exact as the rate of a clock. A step forward of all
    nodes looks like an outage, and ends the delays whose reading of the clock came before it.
    """
    if not notes["clock step"]:
        return notes["delay"]
    forward = [now for now, who, seconds in notes["clock step"] if who == "nodes" and seconds > 0]
    reading_seconds = DELAY_AGE_SECONDS + plan.timeout_seconds
    return [
        (*rest, began, seconds / (1 + plan.drift))
        for *rest, began, seconds in notes["delay"]
        if not any(began - reading_seconds <= each <= began + seconds for each in forward)
    ]
