"""The simulator finds planted bugs (X4)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft.state import State
from tests.simulation.raft.invariants import Violation, names
from tests.simulation.raft.mutants import MUTANTS, planted
from tests.simulation.raft.mutants.directed import DIRECTED
from tests.simulation.raft.mutants.hunting import hunt
from tests.simulation.raft.mutants.planting import Patch
from tests.simulation.raft.simulation import run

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
"""Bugs that one of the first seeds finds, each by another invariant. ``python -m
tests.simulation.raft.mutants`` tries all bugs."""

SEEDS = range(60)


class QuickTests(SynchronousTestCase):
    """Some bugs, to notice quickly if the simulator finds nothing any more."""

    def test_found(self) -> None:
        """Each bug is found by one of a few seeds (X4)."""
        for name in QUICK:
            self.assertTrue(hunt(name, SEEDS, enough=1).found, f"{name} was not found")

    def test_nothing_without(self) -> None:
        """Without the bugs, the same seeds find no error."""
        with planted(None):
            for seed in range(10):
                run(seed)


class DirectedTests(SynchronousTestCase):
    """Rare situations."""

    def test_found(self) -> None:
        """There is a violation with the bug, and none without it (R2, R12)."""
        for name, situation in DIRECTED.items():
            situation()
            with planted(name):
                self.assertRaises(Violation, situation)


class PlantingTests(SynchronousTestCase):
    """Planted bugs are removed again."""

    def test_undone(self) -> None:
        """A bug is removed even if the run raises an error."""
        before, during = State.send_when_voted, []

        def run() -> None:
            with planted("vote_before_sync"):
                during.append(State.send_when_voted)
                raise ZeroDivisionError

        self.assertRaises(ZeroDivisionError, run)
        self.assertIsNot(during[0], before)
        self.assertIs(State.send_when_voted, before)

    def test_every_one_can_be_planted(self) -> None:
        """Each bug still fits the code."""
        for mutant in MUTANTS.values():
            patch = Patch()
            mutant.plant(patch)
            self.assertTrue(patch.is_planted, mutant.name)
            patch.undo()

    def test_enough(self) -> None:
        """There are at least 25 bugs, and 20 invariants."""
        self.assertGreaterEqual(len(MUTANTS), 25)
        self.assertGreaterEqual(len(names()), 20)
