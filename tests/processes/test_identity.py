"""Real nodes meet a host that is a cluster of its own, and a node of a cloned cluster."""

from __future__ import annotations

import json
import shutil
import signal
import socket

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.testing.processes import node_command
from tests.processes.nodes import SECONDS_MAX, TWISTD, Processes, free_ports


class IdentityTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = self.new_processes()
        self.processes.found()
        self.kvcli("put", "k", "original")

    def new_processes(self) -> Processes:
        processes = Processes()
        self.addCleanup(processes.close)
        processes.options = ("--partitions=2",)
        return processes

    def kvcli(self, *arguments: str, status: int = 0) -> str:
        done = self.processes.kvcli(*arguments)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return (done.stdout + done.stderr).decode()

    def test_a_host_comes_back_empty(self) -> None:
        processes = self.processes
        first, second, _ = processes.peers.split(",")
        processes.nodes[1].kill()
        shutil.rmtree(processes.directory / "node-1.kvtwist")
        processes.run(node_command("node-1", first), "alone").wait_for("bootstrapped cluster")
        found = []
        for _ in range(20):
            with Client(processes.peers, timeout_seconds=SECONDS_MAX) as kv:
                found.append(kv.get("k"))
        self.assertEqual(found.count(None), 0)
        ours = json.loads(self.kvcli("status", "--json", status=3))["cluster_id"][:8]
        self.assertIn("2 clusters", self.kvcli("backup", "file", status=3))
        self.assertIn("1 key", self.kvcli("backup", "file", f"--cluster-id={ours}"))
        with Client([first, second], cluster_id=ours) as kv:
            self.assertEqual(kv.get("k").value, b"original")
        (port,) = free_ports(1)
        options = f"--addr=:{port}", f"--peers={first},{second}", f"--cluster-id={ours}"
        processes.run((*TWISTD, "-n", "kvredis", *options), "proxy").wait_for(str(port))
        with socket.create_connection(("127.0.0.1", port), SECONDS_MAX) as proxy:
            proxy.sendall(b"SET k proxied\r\n")
            self.assertEqual(proxy.recv(100), b"+OK\r\n")
        self.assertIn("proxied", self.kvcli("scan"))

    def test_a_node_of_a_clone(self) -> None:
        processes, clone = self.processes, self.new_processes()
        for number, node in processes.nodes.items():
            node.kill()
            name = f"node-{number}.kvtwist"
            shutil.copytree(processes.directory / name, clone.directory / name)
        for each in (clone, processes):
            for node in [each.start(number) for number in (1, 2, 3)]:
                node.wait_for("is back in cluster")
            self.assertEqual(each.kvcli("status", "--wait").returncode, 0)
            for node in clone.nodes.values():
                node.kill()
        self.kvcli("put", "work", "done")  # without a write, the members could be the old copies
        self.kvcli("put", "work", "known")  # tells a follower of that commit, before a leader dies
        processes.nodes[3].kill()
        address = clone.peers.split(",")[2]
        copy = clone.run(node_command("node-3", address, f"--peers={processes.peers}"), "copy")
        for number in (1, 2):
            processes.nodes[number].wait_for("has another history|is an old copy")
        self.assertEqual(self.kvcli("get", "k"), "original\n")
        self.assertIn(f"{address} has another history", self.kvcli("status", status=3))
        copy.kill()
        processes.start(3)
        self.kvcli("status", "--wait")

    def test_a_moved_witness(self) -> None:
        """node-3 misses a write. node-1 returns from an older copy, and node-2 at a new address."""
        processes = self.processes
        directory, copy = processes.directory / "node-1.kvtwist", processes.directory / "copy"
        processes.nodes[3].kill()
        processes.nodes[1].kill()
        shutil.copytree(directory, copy)
        processes.start(1).wait_for("is back in cluster")
        self.kvcli("put", "k", "acknowledged", f"--timeout={SECONDS_MAX}")
        for number in (1, 2):
            processes.nodes[number].signal(signal.SIGTERM)
            processes.nodes[number].wait()
        shutil.rmtree(directory)
        copy.rename(directory)
        old = processes.start(1)
        (port,) = free_ports(1)
        moved = node_command("node-2", f"127.0.0.1:{port}", f"--peers={processes.peers}")
        witness = processes.run(moved, "moved")
        old.wait_for("node-1 does not vote")
        self.assertIn("restart node-1 with --dismiss=", self.kvcli("status", status=3))
        witness.kill()
        old.kill()
        self.kvcli("check", str(directory))
        for node in [processes.start(number) for number in (1, 3)]:
            node.wait_for("is back in cluster")
        self.kvcli("get", "k", status=3)
        processes.run(moved, "moved again")
        self.assertEqual(self.kvcli("get", "k", f"--timeout={SECONDS_MAX}"), "acknowledged\n")
