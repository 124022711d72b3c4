"""The sketch of the busiest names."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.status.busiest import HeavyHitters, Load, ranked


class HeavyHittersTests(SynchronousTestCase):
    def test_late_hot_name(self):
        """It comes less often than evictions, and after others have filled the sketch."""
        sketch = HeavyHitters(8, "requests")
        for number in range(8):
            sketch.add(f"early-{number}", 50, 0, 0)
        for number in range(20_000):
            sketch.add("hot" if number % 6 == 0 else number, 1, 0, 0)
            self.assertLessEqual(len(sketch._rows), 16)
        name, load = ranked(sketch.loads(), "requests")[0]
        self.assertEqual(name, "hot")
        self.assertTrue(3334 - 20_400 / 8 <= load.requests <= 3334, load)

    def test_by_bytes(self):
        """One large answer outlasts many small requests."""
        sketch = HeavyHitters(8, "out")
        sketch.add("large", 1, 5, 100_000)
        for number in range(1000):
            sketch.add(number, 3, 500, 10)
        self.assertEqual(ranked(sketch.loads(), "out")[0], ("large", Load(1, 5, 100_000)))
