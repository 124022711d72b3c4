"""Several functions share one timer."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.link.shared_ticker import SharedTicker
from kvtwist.wire.write_batch import WriteBatch


class SharedTickerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.batch = Clock(), WriteBatch()
        self.ticker = SharedTicker(self.clock, 1.0, self.batch)
        self.calls: list[tuple[float, bool]] = []

    def call(self) -> None:
        self.calls.append((self.clock.seconds(), self.batch.is_open))

    def test_together(self) -> None:
        """A later function is called together with the first one, in an open batch."""
        self.ticker.add(lambda: None)
        self.clock.advance(0.5)
        self.ticker.add(self.call)
        self.clock.pump([0.5] * 4)
        self.assertEqual(self.calls, [(1.0, True), (2.0, True)])

    def test_no_timer_is_left(self) -> None:
        """The timer ends with the last function."""
        self.ticker.add(self.call)
        self.ticker.remove(self.call)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_removed_by_another(self) -> None:
        """A function is not called if an earlier one has just removed it."""
        self.ticker.add(lambda: self.ticker.remove(self.call))
        self.ticker.add(self.call)
        self.clock.advance(1.0)
        self.assertEqual(self.calls, [])

    def test_a_bug(self) -> None:
        """An error in one function is logged, and the others are still called."""

        def fail() -> None:
            raise ZeroDivisionError

        self.ticker.add(fail)
        self.ticker.add(self.call)
        self.clock.advance(1.0)
        self.assertEqual(len(self.calls), 1)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
