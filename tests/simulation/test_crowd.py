"""A crowd of clients on nodes whose work takes time."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import REPOSITORY
from tests.simulation.crowd import Crowd, Plan, Result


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
