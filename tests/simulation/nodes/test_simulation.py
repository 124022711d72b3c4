"""Runs the simulator, and checks its plans and its use of memory."""

from __future__ import annotations

import gc
from collections import Counter, deque
from dataclasses import replace

from twisted.internet.defer import DebugInfo
from twisted.logger import globalLogBeginner
from twisted.trial.reporter import TestResult
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.garbage import collect_quietly, uncollected
from tests.linearizability.history import Answer, Kind, Operation, Outcome
from tests.simulation.case import SimulatorCase
from tests.simulation.nodes.invariants import Breakdown
from tests.simulation.nodes.judging import miscounted
from tests.simulation.nodes.plan import Plan, draw
from tests.simulation.nodes.simulation import Simulation, run
from tests.simulation.nodes.simulator import SIMULATOR
from tests.simulation.nodes.surroundings import lowered
from tests.simulation.nodes.watching import watched


class RunCase(SimulatorCase):
    """The nodes of a run log the errors that the simulator puts into replicas."""

    _has_logged = False

    def flushLoggedErrors(self, *kinds):
        flushed = super().flushLoggedErrors(*kinds)
        self._has_logged |= bool(flushed)
        return flushed

    def tearDown(self) -> None:
        self.flushLoggedErrors(Breakdown)
        if self._has_logged:
            # They have kept their runs alive. Killed programs must not end in a later test.
            collect_quietly()


class RunCaseTests(SynchronousTestCase):
    def test_later_tests_see_unhandled_errors(self) -> None:
        case, before = RunCase("flushLoggedErrors"), DebugInfo.__del__
        case._has_logged = True
        case.run(TestResult())
        self.assertIs(DebugInfo.__del__, before)


class BatchTests(RunCase):
    def test_batch(self) -> None:
        """Other tests run four more seeds."""
        self.assert_sound(SIMULATOR, range(5, 13))


def _simulations() -> set[int]:
    """The identities of the simulations in memory. Other tests may have left some."""
    return {id(each) for each in gc.get_objects() if type(each) is Simulation}


class MemoryTests(RunCase):
    def test_memory(self) -> None:
        """Nothing of a run stays in memory, so a campaign can be long."""
        # Under pytest, logging never begins, so Twisted keeps the last events and their objects.
        self.patch(globalLogBeginner._initialBuffer, "_buffer", deque(maxlen=0))
        before = _simulations()
        run(13)
        self.assertEqual(_simulations() - before, set())


class OperatorTests(RunCase):
    """The person who changes the members."""

    def test_replaced_disk(self) -> None:
        """Once a map gives the place of a disk to another one, no majority depends on the old disk,
        even if somebody puts it back."""
        simulation = Simulation(Plan(seed=1, partitions=1))
        inspector = simulation.inspector
        with uncollected(), watched(inspector), lowered(simulation.plan):
            simulation._bootstrap()
            simulation._run_for(1.0)
            self.assertTrue(inspector.can_lose("node-1"))
            assert inspector.topology is not None
            first, *others = inspector.topology.members
            members = (replace(first, identity=f"{1:032x}"), *others)
            inspector.changing_map(replace(inspector.topology, members=members), 1)
            self.assertTrue(inspector.can_lose("node-1"))
            self.assertFalse(inspector.can_lose("node-2"))


class PlanTests(RunCase):
    def test_every_size(self) -> None:
        """There are clusters of three to seven nodes, with one to five replicas."""
        plans = [draw(seed) for seed in range(200)]
        self.assertEqual({plan.nodes for plan in plans}, {3, 4, 5, 7})
        self.assertEqual({plan.replicas for plan in plans}, {1, 3, 5})
        self.assertEqual({plan.heals for plan in plans}, {True, False})

    def test_history_is_judged(self) -> None:
        """The histories have changes, reads and increments. An empty history would show nothing
        (X1)."""
        operations: list[Operation] = []
        with uncollected():
            for seed in self.SEEDS:
                simulation = Simulation(draw(seed))
                simulation.run()
                operations += simulation.operations
            del simulation
        kinds = Counter(each.kind for each in operations if each.is_answered)
        self.assertGreater(kinds[Kind.PUT], 50)
        self.assertGreater(kinds[Kind.GET], 50)
        self.assertGreater(kinds[Kind.COMPARE_AND_SET], 10)
        self.assertGreater(kinds[Kind.INCREMENT], 10)

    SEEDS = (1, 3)


class CountingTests(SynchronousTestCase):
    """The simple check for counters."""

    def history(self, *amounts: int, unknown: int, last: int) -> list[Operation]:
        sums = [sum(amounts[: at + 1]) for at in range(len(amounts))]
        done = [
            Operation(
                "c",
                b"n",
                Kind.INCREMENT,
                at,
                at + 1,
                Outcome.ANSWERED,
                Answer(True, at + 1, b"%d" % sums[at]),
                amount=amount,
            )
            for at, amount in enumerate(amounts)
        ]
        seen = Answer(True, 9, b"%d" % last)
        return [
            *done,
            Operation("c", b"n", Kind.INCREMENT, 50, amount=unknown),
            Operation("c", b"n", Kind.GET, 100, 101, Outcome.ANSWERED, seen),
        ]

    def test_bounds(self) -> None:
        """It finds increments that were lost, or counted twice (C2)."""
        for last in (7, 12):
            self.assertIsNone(miscounted(b"n", self.history(3, 4, unknown=5, last=last)))
        for last in (4, 14):
            self.assertIsNotNone(miscounted(b"n", self.history(3, 4, unknown=5, last=last)))
