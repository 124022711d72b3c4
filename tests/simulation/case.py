"""What the tests of the simulators share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.garbage import collect_quietly
from tests.simulation.campaign import Simulator
from tests.simulation.hunt import hunt
from tests.simulation.results import Failure


class SimulatorCase(SynchronousTestCase):
    def assert_sound(self, simulator: Simulator, seeds: range) -> None:
        """No run finds an error, and each common event happens. The others need a campaign."""
        counts: Counter[str] = Counter()
        for seed in seeds:
            try:
                counts.update(simulator.run(seed).counts)
            except Failure as failure:
                last, again = failure.trace.last(80), simulator.replay_command(seed)
                self.fail(f"{failure}\n{failure.plan}\n{last}\nagain: {again}")
        common = [name for name, each in simulator.minimum_per_run.items() if each >= 1]
        self.assertEqual([name for name in common if not counts[name]], [], "X1")
        self.assertEqual(simulator.too_little(counts), [], "X1")

    def assert_caught(self, simulator: Simulator, mutants: Iterable[str]) -> None:
        missed = [name for name in mutants if hunt(simulator, name) is None]
        if self.flushLoggedErrors():  # they have kept the runs alive, which log more as they end
            collect_quietly()
            self.flushLoggedErrors()
        self.assertEqual(missed, [], "X4")
