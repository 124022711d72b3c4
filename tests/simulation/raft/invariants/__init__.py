"""What must hold at each moment of a run."""

from tests.simulation.raft.invariants.inspector import Inspector
from tests.simulation.raft.invariants.registry import Violation, names

__all__ = ["Inspector", "Violation", "names"]
