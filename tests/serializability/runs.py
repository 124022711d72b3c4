"""What the tests of gateways and of proxies share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from twisted.trial.unittest import SynchronousTestCase

from tests.seeds import ARE_FIXED, seeds
from tests.serializability.banks import Banks
from tests.simulation.planting import Patch, planted

HUNTED_SEEDS = range(40)
"""A hunt ends at its first finding."""


class HistoryCase(SynchronousTestCase):
    def banks_of(self, seed: int) -> Banks:
        """After a run with faults, at whose end all keys were read."""
        raise NotImplementedError

    def assert_serializable(self, runs: int, least: Mapping[str, int]) -> None:
        counts: Counter[str] = Counter()
        for seed in seeds(runs):
            banks = self.banks_of(seed)
            for wrong in banks.violations():
                self.fail(f"seed {seed}: {wrong}")
            counts += banks.counts
        for end, count in least.items() if ARE_FIXED else ():
            total = sum(counts[name] for name in counts if name.endswith(end))
            self.assertGreaterEqual(total, count, f"X1: too little of {end}: {counts}")

    def assert_found(self, plant: Callable[[Patch], None]) -> None:
        with planted(plant):
            found = (wrong for seed in HUNTED_SEEDS for wrong in self.banks_of(seed).violations())
            self.assertTrue(any(each.startswith("not strictly") for each in found))
