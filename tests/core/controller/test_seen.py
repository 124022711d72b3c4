"""What the controller sees of a group."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import first_group
from kvtwist.core.controller.seen import Seen


class MajorityTests(SynchronousTestCase):
    def test_new_replicas(self) -> None:
        """New replicas are no voters yet. So they neither help nor are they missed."""
        row = first_group(2, ("a", "b")).with_voter("c").with_voter("d")
        self.assertTrue(Seen().has_majority(row))
        self.assertTrue(Seen(silent_seconds={"c": 1, "d": 1}).has_majority(row))
        self.assertFalse(Seen(silent_seconds={"b": 1}).has_majority(row))

    def test_leaving_replicas(self) -> None:
        """A leaving replica is a voter until its group has removed it."""
        row = first_group(2, ("a", "b", "c")).without_voter(3)
        self.assertTrue(Seen(silent_seconds={"b": 1}).has_majority(row))
        self.assertFalse(Seen(silent_seconds={"b": 1}, stopped=[(2, 3)]).has_majority(row))
