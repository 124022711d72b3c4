"""The directories of a killed cluster of 9e09182, under today's nodes."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.cli.files.test_migrate import ALL, PARTITIONS, expected, unpack
from tests.processes.nodes import Processes


class MigrateTests(SynchronousTestCase):
    def test_the_cluster_starts_with_all_data(self) -> None:
        """A node names the command. After it, clients read each record, and get higher versions."""
        processes = Processes()
        self.addCleanup(processes.close)
        processes.options = (f"--partitions={PARTITIONS}",)
        unpack(processes.directory)
        refused = processes.start(1)
        self.assertNotEqual(refused.wait(), 0)
        self.assertIn("kvcli migrate DIR...", refused.output)
        self.assertNotIn("Traceback", refused.output)
        done = processes.kvcli("migrate", *ALL)
        self.assertEqual((done.returncode, done.stderr), (0, b""))
        processes.found()
        known = expected("directories")
        with Client(processes.peers) as client:
            found = client.get_many(known)
            records = {key: each and (each.value, each.version) for key, each in found.items()}
            self.assertEqual(records, known)
            self.assertGreater(client.put("new", "value"), 10**15)
