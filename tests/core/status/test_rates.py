"""Requests per second, from the counters of nodes."""

from __future__ import annotations

from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.status.histogram import BUCKET_COUNT
from kvtwist.core.status.rates import Rates, RequestRates


def counted(reads: int, writes: int, slow: int = 0) -> dict[str, Any]:
    """The answer of a node. *slow* requests took 0.1 to 0.2 s."""
    durations = [reads + writes - slow] + [0] * (BUCKET_COUNT - 1)
    durations[7] = slow
    return {"reads": reads, "writes": writes, "durations": durations}


class RateTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.rates = RequestRates()

    def test_all_nodes(self) -> None:
        """The rates are those of all nodes together."""
        self.assertEqual(self.rates.update(0.0, {"a": counted(5, 5), "b": counted(9, 0)}), Rates())
        rates = self.rates.update(0.5, {"a": counted(10, 25, 10), "b": counted(11, 0)})
        self.assertEqual(rates[:2], (14.0, 40.0))
        self.assertLess(abs(rates.slowest_seconds - 0.2), 0.01)

    def test_window(self) -> None:
        """What happened some seconds ago does not count."""
        for at, writes in enumerate([0, 1000, 1000, 1000, 1000]):
            rates = self.rates.update(float(at), {"a": counted(0, writes)})
        self.assertEqual(rates, Rates())

    def test_restarted_node(self) -> None:
        """A node that begins to count anew does not make negative rates."""
        self.rates.update(0.0, {"a": counted(100, 0), "b": counted(0, 0)})
        rates = self.rates.update(1.0, {"a": counted(3, 0), "b": counted(7, 0)})
        self.assertEqual(rates.reads, 7.0)

    def test_restarted_node_with_long_polls(self) -> None:
        self.rates.update(0.0, {"a": counted(0, 0) | {"reads": 100}})
        self.assertEqual(self.rates.update(1.0, {"a": counted(0, 0) | {"reads": 3}}), Rates())

    def test_syncs(self) -> None:
        """The slowest disk counts, but not its past, and not across a restart."""

        def synced(number, slow):
            return counted(0, 0) | {"syncs": counted(number, 0, slow)["durations"]}

        self.rates.update(0.0, {"a": synced(0, 0), "b": synced(0, 0)})
        for at, disk, seconds in ((2, (5, 5), 0.199), (4, (9, 5), 0.001), (6, (1, 0), 0.001)):
            rates = self.rates.update(at, {"a": synced(1000 * at, 0), "b": synced(*disk)})
            self.assertAlmostEqual(rates.sync_seconds, seconds, places=3)

    def test_no_counters(self) -> None:
        empty = {"reads": None, "writes": None, "durations": None}
        self.rates.update(0.0, {"a": empty})
        self.assertEqual(self.rates.update(1.0, {"a": empty}), Rates())

    def test_same_moment(self) -> None:
        """Two looks at once do not divide by zero."""
        self.rates.update(1.0, {"a": counted(0, 0)})
        self.assertEqual(self.rates.update(1.0, {"a": counted(1, 0)}), Rates())
