"""A short run of `tests.chaos.recipes`."""

from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.processes import Processes
from tests.chaos.recipes.campaign import Campaign
from tests.simulation.recipes.invariants import violations
from tests.simulation.recipes.plan import NODES, Plan


class RecipeChaosTests(SynchronousTestCase):
    def test_short_run(self) -> None:
        plan = Plan(seed=15, chaos_seconds=3.0, ttl_seconds=1.0, lengths=(1, 1, 0))
        with closing(Processes(NODES)) as processes:
            notes = Campaign(plan, processes).run()
        self.assertEqual(violations(notes, plan), {})
        faults = "kill node", "kill program", "freeze program"
        for kind in (*faults, "leader", "permit", "believes", "fenced", "leased", "effect"):
            self.assertTrue(notes[kind], f"X1: no {kind}")
