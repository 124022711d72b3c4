"""``kvcli local``, the first command of most newcomers."""

from __future__ import annotations

import contextlib
import json
import signal
import socket
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from unittest import skipIf
from urllib.request import Request, urlopen

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import (
    KVCLI,
    SECONDS_MAX,
    Processes,
    Program,
    free_ports,
    free_ports_in_a_row,
)


class PortTests(SynchronousTestCase):
    @skipIf(sys.platform != "linux", "it reads /proc")
    def test_no_connection_and_no_other_test_gets_a_port_of_a_row(self) -> None:
        outgoing_min = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
        with free_ports_in_a_row(101) as one, free_ports_in_a_row(101) as two:
            self.assertGreater(abs(one - two), 100)
            self.assertLess(max(one, two) + 100, outgoing_min)


class LocalTests(SynchronousTestCase):
    """A cluster in the foreground."""

    def setUp(self) -> None:
        self.port = self.enterContext(free_ports_in_a_row(101))  # the page gets the last one
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.peers = f":{self.port},:{self.port + 1}"

    def local(self, *options: str, nodes: int = 2) -> Program:
        """Start a cluster."""
        command = (*KVCLI, "local", f"{nodes}", f"--port={self.port}", *options)
        return self.processes.run(command, "local")

    def stop(self, local: Program, number: signal.Signals) -> None:
        """Stop it as a user does. Check that there is no error, and that no node is left."""
        local.signal(number)
        self.assertEqual((local.wait(), local.output.count("\n")), (0, 2), local.output)
        gone = self.processes.kvcli("--timeout=0.3", "get", "k", peers=self.peers)
        self.assertIn(b"connection refused", gone.stderr)

    def test_until_it_is_stopped(self) -> None:
        """When it prints that it is ready, every key can be written. After a restart the data is
        there."""
        local = self.local()
        local.wait_for("2 nodes are ready")
        self.assertEqual(self.processes.kvcli("status", peers=self.peers).returncode, 0)
        self.assertEqual(self.processes.kvcli("put", "k", "v", peers=self.peers).returncode, 0)
        self.stop(local, signal.SIGINT)
        local = self.local()
        local.wait_for("2 nodes are ready")
        self.assertEqual(self.processes.kvcli("get", "k", peers=self.peers).stdout, b"v\n")
        self.stop(local, signal.SIGTERM)

    def test_http_proxy(self) -> None:
        """It has transactions also in memory, and ends with the cluster."""
        (port,) = free_ports(1)
        local = self.local("--memory", "--dashboard-port=0", f"--http-port={port}", nodes=1)
        local.wait_for(f"http://127.0.0.1:{port}/v1/kv/")
        sets = [{"KV": {"Verb": "set", "Key": key, "Value": "eA=="}} for key in "abc"]
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("PUT", "/v1/txn", json.dumps(sets))
            self.assertEqual(connection.getresponse().status, 200)
        self.stop(local, signal.SIGINT)
        self.assertRaises(ConnectionRefusedError, connection.connect)

    def test_a_bound_reaches_the_nodes(self) -> None:
        local = self.local("--memory", "--evictable-bytes-max=1MiB", nodes=1)
        local.wait_for("1 node is ready")
        status = json.loads(self.processes.kvcli("status", "--json", peers=self.peers).stdout)
        self.assertEqual(status["nodes"][0]["evictable_bytes_max"], 1 << 20)

    def test_options_of_another_node(self) -> None:
        """They are in the environment, and do not reach these nodes."""
        command = ("env", "KVNODE_CONFIG=absent", *KVCLI, "local", "2", f"--port={self.port}")
        self.processes.run(command, "local").wait_for("2 nodes are ready")

    def test_buffered_output(self) -> None:
        """A script can wait for the line in a file."""
        command = ("env", "-u", "PYTHONUNBUFFERED", *KVCLI, "local", "1", f"--port={self.port}")
        self.processes.run(command, "local").wait_for("1 node is ready")

    def test_more_nodes_than_before(self) -> None:
        """New nodes join the cluster, which keeps its data."""
        local = self.local(nodes=1)
        local.wait_for("1 node is ready")
        self.assertEqual(self.processes.kvcli("put", "k", "v", peers=self.peers).returncode, 0)
        self.stop(local, signal.SIGINT)
        local = self.local(nodes=2)
        local.wait_for("2 nodes are ready")
        second = f":{self.port + 1}"
        self.assertEqual(self.processes.kvcli("get", "k", peers=second).stdout, b"v\n")
        listed = self.processes.kvcli("member", "list", peers=second).stdout
        self.assertIn(b"node-2  127.0.0.1:", listed)
        self.stop(local, signal.SIGTERM)

    def test_a_file_that_is_named_like_a_module(self) -> None:
        """A file in the current directory does not replace a module of the nodes."""
        (self.processes.directory / "mmh3.py").write_text("open('it-ran', 'w')\n")
        local = self.local("--memory")
        local.wait_for("2 nodes are ready")
        self.stop(local, signal.SIGTERM)
        self.assertFalse((self.processes.directory / "it-ran").exists())

    @skipIf(sys.platform != "linux", "only Linux tells a process that its parent has ended")
    def test_killed_with_a_frozen_node(self) -> None:
        """If kvcli itself is killed, no node stays behind, not even a frozen one."""
        local = self.local("--memory")
        url = local.wait_for("http://").split()[-1]
        address, _, secret = url.partition("#")
        button = json.dumps({"do": "freeze", "node": "node-2"}).encode()
        urlopen(Request(f"{address}act", button, {"X-Kvtwist-Secret": secret})).close()
        with socket.create_connection(("127.0.0.1", self.port + 1), SECONDS_MAX) as connection:
            local.signal(signal.SIGKILL)
            with contextlib.suppress(ConnectionResetError):
                self.assertEqual(connection.recv(1), b"")  # the node has ended

    def test_a_node_that_cannot_start(self) -> None:
        """The others stop too."""
        (self.processes.directory / "node-1.kvtwist").touch()
        local = self.local()
        self.assertEqual(local.wait(), 3)
        self.assertIn("node-1: kvnode: ", local.output)
        self.assertIn("kvcli: node-1 ended with status 1", local.output)
        self.assertNotIn("Traceback", local.output)

    def test_ports_of_another_cluster(self) -> None:
        """It says so in one line. It does not take the other cluster for its own."""
        first = self.local("--memory")
        first.wait_for("Dashboard:")  # its last line
        second = self.local("--memory")
        self.assertEqual((second.wait(), second.output.count("\n")), (2, 1), second.output)
        self.assertIn("choose another --port", second.output)
        first.signal(signal.SIGINT)
        first.wait()
