"""Campaigns: results are counted and saved, and campaigns without enough events fail."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from io import StringIO
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.clock import Clock
from kvtwist.testing.trace import Trace
from tests.simulation import hunt
from tests.simulation.campaign import SIMULATORS, Batch, campaign, named, summary
from tests.simulation.raft.simulator import SIMULATOR
from tests.simulation.results import LATE, Failure, Report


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

    def test_only_late_runs_are_judged_by_their_number(self) -> None:
        late, lost = (
            (f"{LATE}: 9 calls failed", "a plan"),
            ("healthy_majority_serves: no", "a plan"),
        )
        for runs, failures, has_failed in (
            (120, [], False),
            (120, [late], False),
            (120, [late] * 2, True),
            (1200, [late] * 7, False),
            (1200, [late] * 8, True),
            (1200, [lost], True),
        ):
            batch = Batch(0, Counter(runs=runs), dict(enumerate(failures)))
            self.assertEqual(batch.has_failed, has_failed, (runs, failures))
        self.assertIn("LATE seed 3", summary(SIMULATOR, Batch(0, Counter(runs=1), {3: late})))

    def test_too_little(self) -> None:
        """A campaign fails if a kind of fault did not happen (X1)."""
        for simulator in map(named, SIMULATORS):
            wanted, too_little = simulator.minimum_per_run, simulator.too_little
            enough = Counter({name: int(each * 5000) + 1 for name, each in wanted.items()})
            enough["runs"] = 5000
            self.assertEqual(too_little(enough), [])
            for name in wanted:
                self.assertEqual(len(too_little(enough - Counter({name: enough[name]}))), 1, name)


def simulator_of(run, **changes):
    """*run* gets a seed, and returns how often the event "rare" happens."""

    def prepare(plan):
        seed = plan.seed
        return SimpleNamespace(run=lambda: Report(seed, "", Counter(runs=1, rare=run(seed))))

    return replace(SIMULATOR, prepare=prepare, minimum_per_run={"rare": 0.1}, **changes)


class FloorTests(SynchronousTestCase):
    def covered(self, run):
        """The number of runs, and whether too little has happened."""
        simulator = simulator_of(run)
        counts = campaign(simulator, range(20), 1, out=StringIO(), cover=True).counts
        return counts["runs"], bool(simulator.too_little(counts))

    def test_it_waits_for_a_rare_event(self):
        self.assertEqual(self.covered(lambda seed: seed == 3), (20, False))
        self.assertEqual(self.covered(lambda seed: seed == 70), (71, False))

    def test_an_event_that_never_happens(self):
        self.assertEqual(self.covered(lambda seed: 0), (301, True))

    def test_no_failure_by_chance(self):
        """The event has just its minimum, and comes in threes."""
        random = Random(0)
        for _ in range(30):
            self.assertFalse(self.covered(lambda _: 3 * (random.random() < 0.1 / 3))[1])


class HuntTests(SynchronousTestCase):
    def test_the_stored_seed_comes_first(self):
        """If it misses, or breaks another invariant, the hunt goes on."""

        def run(seed):
            if seed in (2, 5, 7):
                invariant = "other" if seed == 2 else "wanted"
                raise Failure(SIMULATOR.draw(seed), invariant, "", Trace(Clock()))

        for first, seeds, found in ((7, 9, 7), (8, 9, 5), (2, 9, 5), (8, 5, None)):
            self.patch(hunt, "stored", {("raft", "no_fsync"): first}.copy)
            simulator = simulator_of(run, hunted={"no_fsync": "wanted"}, hunted_seeds=seeds)
            self.assertEqual(hunt.hunt(simulator, "no_fsync"), found)
