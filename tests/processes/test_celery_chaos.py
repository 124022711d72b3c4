"""A short run of `tests.chaos.celery`."""

import sys
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import Processes


class CeleryChaosTests(SynchronousTestCase):
    def test_short_run(self):
        command = sys.executable, "-m", "tests.chaos.celery", "--seed=1", "--seconds=10"
        with closing(Processes(0)) as processes:
            run = processes.run(command, "chaos")
            self.assertTrue(run.ends_within(400), run.output)
            self.assertEqual(run.status, 0, run.output)
            self.assertRegex(run.output, r"(?m)^  kill -9 of (a node|a majority|all nodes) ")
