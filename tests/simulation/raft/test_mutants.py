"""The simulator finds planted bugs (X4)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.case import SimulatorCase
from tests.simulation.raft.invariants import Violation, names
from tests.simulation.raft.mutants import MUTANTS
from tests.simulation.raft.mutants.directed import DIRECTED
from tests.simulation.raft.simulator import SIMULATOR

QUICK = (
    "acknowledged_before_sync",
    "commit_by_counting_an_old_term",
    "configuration_waits_for_its_commit",
    "conflicts_are_kept",
    "election_quorum_off_by_one",
    "learner_acknowledgements_count",
    "no_fsync",
    "pre_vote_changes_the_term",
    "read_before_applied",
    "retry_applied_again",
    "snapshot_without_configuration",
)
"""Bugs that one of the first seeds finds, each by another invariant."""


class QuickTests(SimulatorCase):
    """Some bugs, to notice quickly if the simulator finds nothing any more."""

    def test_found(self) -> None:
        """Each bug is found by one of a few seeds (X4)."""
        self.assert_caught(SIMULATOR, QUICK)


class DirectedTests(SynchronousTestCase):
    """Rare situations."""

    def test_found(self) -> None:
        """There is a violation with the bug, and none without it (R2, R12)."""
        for name, situation in DIRECTED.items():
            situation()
            with MUTANTS.planted(name):
                self.assertRaises(Violation, situation)


class SizeTests(SynchronousTestCase):
    def test_enough(self) -> None:
        """There are at least 25 bugs, and 20 invariants."""
        self.assertGreaterEqual(len(MUTANTS), 25)
        self.assertGreaterEqual(len(names()), 20)
