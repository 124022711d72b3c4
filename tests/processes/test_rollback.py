"""Real nodes, one of which starts from an older copy of its data directory."""

from __future__ import annotations

import json
import shutil
import signal
from urllib.request import urlopen

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import Processes, free_ports

KEYS = [f"key-{at}" for at in range(100)]


class RollbackTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes()
        self.addCleanup(self.processes.close)
        self.processes.options = ("--partitions=4",)
        self.processes.found()
        self.kvcli("status", "--wait")
        self.directory = self.processes.directory / "node-2.kvtwist"
        self.copy = self.directory.with_name("copy")
        node = self.processes.nodes[2]
        node.signal(signal.SIGSTOP)  # as for the snapshot of a VM
        shutil.copytree(self.directory, self.copy)
        node.signal(signal.SIGCONT)

    def kvcli(self, *arguments: str, status: int = 0) -> str:
        done = self.processes.kvcli(*arguments)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout.decode()

    def write(self) -> None:
        with Client(self.processes.peers) as kv:
            for key in KEYS:
                kv.put(key, "acknowledged")

    def roll_back(self) -> None:
        self.processes.nodes[2].kill()
        shutil.rmtree(self.directory)
        self.copy.rename(self.directory)
        self.processes.start(2)

    def test_rebuilt(self) -> None:
        """With a member that was away, the copy would be a majority. It is rebuilt instead."""
        self.processes.nodes[3].kill()
        self.write()
        self.roll_back()
        self.processes.start(3)
        self.processes.nodes[2].wait_for("is an old copy")
        self.processes.nodes[2].wait_for("joined cluster")
        self.kvcli("status", "--wait")
        self.processes.nodes[1].kill()
        with Client(self.processes.peers) as kv:
            self.assertNotIn(None, kv.get_many(KEYS).values())

    def test_salvaged(self) -> None:
        """Nobody has evidence until the node with the writes returns. It keeps them."""
        self.processes.nodes[3].kill()
        self.write()
        self.processes.nodes[1].kill()
        self.roll_back()
        self.processes.start(3).wait_for("is back in cluster")
        self.kvcli("put", "after", "the rollback")
        (http,) = free_ports(1)
        self.processes.options += (f"--http=:{http}",)
        self.processes.start(1).wait_for("node-1 and node-3 have diverged")
        with urlopen(f"http://127.0.0.1:{http}/metrics") as metrics:
            self.assertRegex(metrics.read(), rb"\nkvtwist_diverged_members [12]\n")
        self.processes.nodes[2].wait_for("is an old copy")
        text = self.kvcli("status", status=3)
        self.assertIn("Acknowledged writes may be lost", text.splitlines()[0])
        self.processes.nodes[1].kill()
        found = json.loads(self.kvcli("--json", "salvage", "backup", "node-1.kvtwist"))
        self.assertEqual(found["keys"], len(KEYS))
