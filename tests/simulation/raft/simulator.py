"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.raft.mutants import MUTANTS
from tests.simulation.raft.mutants.directed import DIRECTED
from tests.simulation.raft.plan import draw
from tests.simulation.raft.simulation import Simulation

MINIMUM_PER_RUN = {
    "operation: answered": 20.0,
    "committed entries": 20.0,
    "leaders": 1.0,
    "fault: crash": 0.3,
    "fault: power_cut": 0.3,
    "fault: pause": 0.3,
    "fault: disk_stall": 0.3,
    "fault: fail-stop": 0.3,
    "fault: slow_applier": 0.3,
    "fault: loss_burst": 0.3,
    "fault: writes lost": 1.0,
    "fault: partition: full": 0.05,
    "fault: partition: one-way": 0.05,
    "fault: partition: bridge": 0.05,
    "fault: partition: ring": 0.05,
    "fault: partition: isolation": 0.05,
    "fault: partition: deafness": 0.05,
    "fault: partition: deposition": 0.05,
    "message: lost": 10.0,
    "message: duplicated": 3.0,
    "message: late": 5.0,
    "message: cut": 5.0,
    "configurations": 0.5,
    "operator: AddLearner taken": 0.2,
    "operator: Promote taken": 0.1,
    "operator: Demote taken": 0.05,
    "operator: Remove taken": 0.1,
    "operator: transfer begun": 0.3,
    "operation: unknown": 0.5,
    "seen: snapshot installed": 0.3,
    "seen: candidate": 1.5,
    "runs with a partial cut at the end": 0.05,
    "silences": 0.1,
}

HUNTED = {name: "" for name in MUTANTS if name not in DIRECTED}

SIMULATOR = Simulator("raft", draw, Simulation, MUTANTS, MINIMUM_PER_RUN, HUNTED, 2000)
