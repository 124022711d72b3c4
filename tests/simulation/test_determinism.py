"""A seed gives the same run under any ``PYTHONHASHSEED``, and whatever has run before it.

The simulators of Raft, SWIM and crowds have such tests of their own.
"""

import os
import subprocess
import sys
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import REPOSITORY
from tests.simulated import Network
from tests.simulation.memory_snapshots import copy_process

PROGRAM = """
import sys
from tests.simulation.campaign import be_silent, named

be_silent()
for seed in sys.argv[2:]:
    print(named(sys.argv[1]).run(int(seed)).digest)
"""


def digests(simulator, seeds, hash_seed):
    command = (sys.executable, "-c", PROGRAM, simulator, *map(str, seeds))
    variables = os.environ | {"PYTHONHASHSEED": hash_seed}
    done = subprocess.run(
        command, cwd=REPOSITORY, env=variables, capture_output=True, text=True, timeout=1800
    )
    assert not done.returncode, done.stderr
    return dict(zip(seeds, done.stdout.split(), strict=True))


class DeterminismTests(SynchronousTestCase):
    def assert_replays(self, simulator, *seeds):
        first = digests(simulator, seeds, "1")
        self.assertEqual(digests(simulator, seeds[::-1], "2"), first)
        self.assertEqual(len({*first.values()}), len(seeds))

    def test_nodes(self):
        self.assert_replays("nodes", 7, 1, 4)

    def test_transactions(self):
        self.assert_replays("transactions", 1, 2)

    def test_recipes(self):
        self.assert_replays("recipes", 2, 3)


class CopyTests(SynchronousTestCase):
    def test_the_order_of_objects_does_not_decide_that_of_overdue_timers(self):
        """A real process holds some of its timers through sets."""
        network, fired = Network(), []
        host = network.host("10.0.0.1")
        timers = [host.callLater(each, partial(list.append, fired, each)) for each in (1, 2, 3)]
        copies = [
            copy_process(host, (fired, held), ip, clock_step_seconds=60)[1][0]
            for ip, held in (("10.0.0.2", timers), ("10.0.0.3", timers[::-1]))
        ]
        network.run(0.5)
        self.assertEqual(copies, [[1, 2, 3]] * 2)
