"""The data directories of real nodes are taken away while they run."""

import resource
import shutil
import sys
from unittest import skipUnless

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import SECONDS_MAX, Processes


class OwnLogsTests(SynchronousTestCase):
    groups = "each"

    def setUp(self):
        self.processes = Processes()
        self.addCleanup(self.processes.close)
        self.processes.options = ("--partitions=4", f"--groups={self.groups}")
        self.processes.found()
        self.kv = Client(self.processes.peers, timeout_seconds=SECONDS_MAX)
        self.addCleanup(self.kv.close)
        self.kv.put("before", "1")

    def directory(self, number):
        return self.processes.directory / f"node-{number}.kvtwist"

    def assert_stops(self, number):
        node = self.processes.nodes[number]
        self.assertEqual(node.wait(), 1)
        self.assertIn("the data directory was deleted, moved or replaced", node.output)
        self.assertNotIn("Traceback", node.output)

    def test_the_others_go_on_until_it_is_moved_back(self):
        moved = self.directory(1).rename(self.processes.directory / "moved")
        self.assert_stops(1)
        for number in range(10):
            self.kv.put(f"after-{number}", "2")
        self.assertNotIn(b"Everything works", self.processes.kvcli("status").stdout)
        moved.rename(self.directory(1))
        self.processes.start(1)
        self.assertEqual(self.processes.kvcli("status", "--wait").returncode, 0)
        self.assertEqual(self.kv.get("before").value, b"1")

    def test_all_are_lost(self):
        shutil.rmtree(self.directory(1))
        moved = self.directory(2).rename(self.processes.directory / "moved")
        shutil.copytree(moved, self.directory(2))
        for path in self.directory(3).glob("*.log"):
            path.unlink()
        for number in (1, 2, 3):
            self.assert_stops(number)

    @skipUnless(sys.platform == "linux", "needs prlimit")
    def test_a_node_without_free_descriptors_goes_on(self):
        node = self.processes.nodes[1]
        limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
        node.wait_for("the state of the disk is unknown.*Too many open files")
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)
        node.wait_for("the disk can be checked again")
        self.processes.nodes[2].kill()
        self.kv.put("after", "2")
        self.assertIsNone(node.status)


class SharedLogTests(OwnLogsTests):
    groups = "one"
