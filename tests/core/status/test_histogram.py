"""Durations in buckets, and the percentiles that can be read from them."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.status.histogram import BOUNDS_SECONDS, Histogram, percentile_seconds


class HistogramTests(SynchronousTestCase):
    def histogram(self, *seconds: float) -> Histogram:
        histogram = Histogram()
        for each in seconds:
            histogram.add(each)
        return histogram

    def test_bounds(self) -> None:
        """A duration is in the first bucket whose bound it does not exceed."""
        counts = self.histogram(0.0, 0.001, 0.0011, 10.0, 11.0).counts
        self.assertEqual(counts[:2], [2, 1])
        self.assertEqual(counts[-2:], [1, 1])
        self.assertEqual(len(counts), len(BOUNDS_SECONDS) + 1)

    def test_sum(self) -> None:
        """The sum is exact."""
        self.assertEqual(self.histogram(0.25, 0.5).sum_seconds, 0.75)

    def test_percentile(self) -> None:
        """A percentile is within the bucket of the true value."""
        counts = self.histogram(*[0.0005] * 98, 0.015, 0.3).counts
        self.assertLessEqual(percentile_seconds(counts, 50), 0.001)
        self.assertEqual(percentile_seconds(counts, 99), 0.02)
        self.assertEqual(percentile_seconds(counts, 100), 0.5)

    def test_extremes(self) -> None:
        """No durations, and very long ones."""
        self.assertEqual(percentile_seconds(Histogram().counts, 99), 0.0)
        self.assertEqual(percentile_seconds(self.histogram(1e9).counts, 99), BOUNDS_SECONDS[-1])
