"""Campaigns: results are counted and saved, and campaigns without enough events fail."""

from __future__ import annotations

from collections import Counter
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from tests.simulation.campaign import Batch, campaign, named, summary
from tests.simulation.raft.simulator import SIMULATOR


class CampaignTests(SynchronousTestCase):
    def setUp(self) -> None:
        folder = TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "campaign.json"

    def test_resumed(self) -> None:
        """An interrupted campaign that is continued has the same results as one without a break."""
        whole = campaign(SIMULATOR, range(8), 1, None, None, StringIO())
        campaign(SIMULATOR, range(4), 1, None, self.path, StringIO())
        self.assertEqual(Batch.load(self.path).next_seed, 4)
        resumed = campaign(SIMULATOR, range(8), 1, None, self.path, StringIO())
        self.assertEqual(resumed.counts, whole.counts)
        self.assertEqual(resumed.counts["runs"], 8)

    def test_failures_are_kept(self) -> None:
        """Failures are saved, and shown with the command that runs them again."""
        Batch(7, Counter(runs=6), {3: ("log_matching: no", "a plan")}).save(self.path)
        text = summary(SIMULATOR, Batch.load(self.path))
        self.assertIn("FAILED seed 3: log_matching: no", text)
        self.assertIn("python -m tests.simulation raft --seed 3 --trace", text)

    def test_too_little(self) -> None:
        """A campaign fails if a kind of fault did not happen (X1)."""
        for simulator in map(named, ("raft", "nodes")):
            wanted, too_little = simulator.minimum_per_run, simulator.too_little
            enough = Counter({name: int(each * 100) + 1 for name, each in wanted.items()})
            enough["runs"] = 100
            self.assertEqual(too_little(enough), [])
            for name in wanted:
                self.assertEqual(len(too_little(enough - Counter({name: enough[name]}))), 1, name)
