"""The simulator pauses clients, starts bursts, and finds calls that end late or never."""

from __future__ import annotations

from kvtwist.client.sending import runner
from kvtwist.client.sending.sessions import ClientSession
from kvtwist.client.sending.window import Window
from kvtwist.testing.garbage import uncollected
from tests.simulation.nodes import bursts
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.simulation import Simulation
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.results import Failure


class BurstTests(RunCase):
    def run_with(self, kind, **plan):
        """The counts of a run whose only client has this accident, or the violated invariant."""
        self.patch(bursts, "SHARES", {kind: 1.0})
        plan = {"partitions": 1, "clients": 1, "chaos_seconds": 6.0} | plan
        with uncollected():
            try:
                return Simulation(Plan(seed=1, **plan)).run().counts
            except Failure as failure:
                return failure.invariant

    def test_each_accident(self):
        self.assertEqual(self.run_with("pause")["operation: pause of its process"], 1)
        for kind in ("burst", "paused burst"):
            self.assertEqual(self.run_with(kind)[f"operation: {kind}"], 1)

    def test_queue_that_drains_by_recursion(self):
        """All calls wait in the session, whose queue overflows the stack after the pause."""

        def enter(window, weight):
            window.in_flight += weight
            return True

        self.patch(Window, "try_enter", enter)
        self.patch(ClientSession, "_is_serving", property(lambda _: False, lambda *_: None))
        self.assertIn(self.run_with("paused burst"), ("every_operation_ends", "no_exception"))
        self.flushLoggedErrors()

    def test_call_that_ends_late(self):
        """Half a second is too late."""
        self.patch(runner, "GRACE_SECONDS", 0.5)
        found = self.run_with("nothing", faults=("freeze",), timeouts_seconds=(0.3,))
        self.assertEqual(found, "every_operation_ends")
