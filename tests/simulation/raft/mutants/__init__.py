"""Bugs from other systems, or possible ones. The simulator must find each of them (X4).

`planting` puts them into the running code. The other modules contain the bugs. ``python -m
tests.simulation.raft.mutants`` shows which run finds which bug.
"""

from tests.simulation.raft.mutants import callers, elections, membership, reads, replication
from tests.simulation.raft.mutants.planting import MUTANTS, Mutant, planted

__all__ = [
    "MUTANTS",
    "Mutant",
    "callers",
    "elections",
    "membership",
    "planted",
    "reads",
    "replication",
]
