"""Bugs from other systems, or possible ones. The simulator must find each of them (X4)."""

from tests.simulation.raft.mutants import callers, elections, membership, reads, replication
from tests.simulation.raft.mutants.registry import MUTANTS

__all__ = ["MUTANTS", "callers", "elections", "membership", "reads", "replication"]
