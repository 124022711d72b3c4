"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.recipes.mutants import MUTANTS
from tests.simulation.recipes.plan import draw
from tests.simulation.recipes.simulation import Simulation, run

MINIMUM_PER_RUN = {
    **dict.fromkeys(("leader", "permit", "fenced", "value set", "effect", "leased"), 2.0),
    **dict.fromkeys(("CancelledError", "LockLost"), 1.0),
    "dead letter": 0.1,
    **{f"{fault} {kind}": 0.3 for fault in Simulation.faults for kind in ("node", "program")},
}

SIMULATOR = Simulator("recipes", draw, Simulation, run, MUTANTS, MINIMUM_PER_RUN)
