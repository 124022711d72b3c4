"""A crowd of clients on nodes whose work takes time."""

import os
import subprocess
import sys
from statistics import mean

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.overload import admission_control
from tests.releases import REPOSITORY
from tests.simulation.crowd import BATCH, LAYOUTS, Crowd, Plan, Result, draw


class CrowdTests(SynchronousTestCase):
    def test_service_goes_on_and_returns(self):
        plan = Plan(clients=30, seconds=8)
        result = Crowd(plan).run()
        self.assertEqual(result.failed_checks(plan), [], result)

    def test_disks_that_cannot_keep_up(self):
        for call in ("get", "add", "scan"):
            plan = Plan(clients=8, call=call, groups="one", seconds=6, slowness=1, disk=200)
            result = Crowd(plan).run()
            self.assertEqual(result.failed_checks(plan), [], result)

    def test_each_check_can_fail(self):
        self.assertEqual(Result(100, 50, 0.009, 0, 0, 0, 0).failed_checks(Plan()), [])
        self.assertEqual(len(Result(100, 49, 0.01, 1, 1, 1, 0).failed_checks(Plan())), 5)
        for use, failed in ((0.8, []), (0.79, ["disk is used"])):
            result = Result(100, 50, 0, 0, 0, 0, 0, use)
            self.assertEqual(result.failed_checks(Plan(disk=300)), failed)

    def test_each_check_of_a_batch_can_fail(self):
        good = Result(100, 50, 0, 0, 0, 0, 0, failed_part=0.02, loaded_per_second=40, loads_min=1)
        self.assertEqual(good.failed_checks(BATCH), [])
        for change, check in (
            ({"failed_part": 0.021}, "small calls are served"),
            ({"loaded_per_second": 39}, "the batch goes on"),
            ({"loads_min": 0}, "no loader starves"),
        ):
            self.assertEqual(good._replace(**change).failed_checks(BATCH), [check])

    def test_the_campaign_mixes_sizes_and_timeouts_in_each_layout(self):
        mixed = [each for each in draw(0) if each.loaders]
        self.assertEqual(tuple(each.groups for each in mixed), LAYOUTS)
        for plan in mixed:
            self.assertGreater(min(len({*plan.sizes}), len({*plan.timeouts})), 1)


class BatchTests(SynchronousTestCase):
    """No call of a site fails beside loaders, which write about as many keys as puts could."""

    def check(self, groups, loaders, **changes):
        """The measured capacity varies by a tenth, also with the tests that have run before."""
        parts = []
        for seed in range(2):
            plan = BATCH._replace(seed=seed, groups=groups, loaders=loaders, **changes)
            result = Crowd(plan).run()
            self.assertEqual((result.failed_part, result.failed_checks(plan)), (0, []), result)
            parts.append(result.loaded_per_second / result.capacity)
        self.assertGreater(mean(parts), 2 / 3, parts)

    def test_four_loaders(self):
        self.check("each", 4)

    def test_eight_loaders(self):
        self.check("each", 8)

    def test_four_loaders_on_a_shared_log(self):
        self.check("one", 4)

    def test_eight_loaders_on_a_shared_log(self):
        self.check("one", 8)

    def test_new_jobs_are_small_calls(self):
        self.check("one", 8, call="enqueue", times=0.1)

    def test_the_check_notices_nodes_that_take_no_request_for_large(self):
        """Then all callers pay for a loader's request."""
        self.patch(admission_control, "SMALL_WEIGHT_MAX", 10_000)
        plan = BATCH._replace(groups="one", loaders=8)
        self.assertIn("small calls are served", Crowd(plan).run().failed_checks(plan))


class DeterminismTests(SynchronousTestCase):
    def test_a_seed_replays(self):
        def report(seed):
            small = (f"--seed={seed}", "--clients=4", "--seconds=1", "--partitions=2")
            command = (sys.executable, "-m", "tests.simulation.crowd", *small)
            variables = os.environ | {"PYTHONHASHSEED": "random"}
            return subprocess.run(
                command, cwd=REPOSITORY, env=variables, capture_output=True, check=False
            ).stdout.partition(b"\n")[2]

        first = report(1)
        self.assertEqual(report(1), first)
        self.assertNotEqual(report(2), first)
