"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.plan import draw
from tests.simulation.transactions.simulation import TransactionSimulation, run

MINIMUM_PER_RUN = {
    "request: transaction: done": 5.0,
}

SIMULATOR = Simulator("transactions", draw, TransactionSimulation, run, MUTANTS, MINIMUM_PER_RUN)
