"""This simulator for `tests.simulation.campaign`."""

from tests.simulation.campaign import Simulator
from tests.simulation.transactions.faults import OLD_TARGETS, TARGETS
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.plan import draw
from tests.simulation.transactions.simulation import TransactionSimulation, run

MINIMUM_PER_RUN = {
    "request: transaction: done": 10.0,
    "request: transaction: condition failed": 1.0,
    "request: transaction: not done": 0.5,
    "request: transaction: unknown": 0.5,
    "request: backup: done": 0.3,
    "request: held: done": 1.5,
    "request: held: lock lost": 1.0,
    "request: update_many: done": 0.7,
    "log: Commit committed": 6.0,
    "log: Commit failed": 1.0,
    "log: Resolve discarded": 2.0,
    "log: Decide committed": 0.5,
    "log: Decide aborted": 0.3,
    "log: plain write met a lock": 0.1,
    "recovery: plain writes queued": 1.0,
    "recovery: wounds": 0.3,
    "recovery: steps relayed": 1.0,
    "recovery: commits taken over": 0.2,
    "recovery: undecided ones aborted": 0.2,
    "recovery: questions about old intents": 0.2,
    "fault: returning_leader": 0.1,
    "fault: lost_commits": 0.3,
    "fault: late_votes": 0.3,
    "fault: held_up_step": 0.3,
    "fault: repeated_steps": 0.3,
    **{
        f"fault: aimed at {entry.__name__} {moment}": 0.02
        for entry, moment in TARGETS + OLD_TARGETS
    },
    "moves": 0.1,
    "snapshots installed": 0.3,
}

SIMULATOR = Simulator("transactions", draw, TransactionSimulation, run, MUTANTS, MINIMUM_PER_RUN)
