"""``kvcli local`` in a directory with the data of an earlier cluster."""

from __future__ import annotations

import os
import shutil
import socket
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from kvtwist.cli.local import local
from kvtwist.cli.local.old_data import nodes_to_start
from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.storage.directory import DataDirectory, put_map, read_map
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import MAP
from kvtwist.storage.rocks import RocksEngine
from tests.cli.test_main import CommandLineTestCase
from tests.processes.nodes import free_ports_in_a_row


class OldDataTests(CommandLineTestCase):
    """Each error names the directory that is the problem, and what to do."""

    def setUp(self) -> None:
        """Use an empty directory, and start no node."""
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.mktemp_directory())
        self.port = self.enterContext(free_ports_in_a_row(3))  # the usual ports may be in use
        self.started: list[object] = []
        self.patch(local, "run", self.started.append)

    def mktemp_directory(self) -> Path:
        """Return an empty directory."""
        path = Path(self.mktemp())
        path.mkdir(parents=True)
        return path

    def found(self, addresses: dict[str, Address], partitions: int = 16) -> None:
        """Write the data directories of a cluster with these nodes."""
        members = tuple(
            Member(name, f"{at:032x}", addresses[name]) for at, name in enumerate(addresses)
        )
        record = BootstrapRecord(members, ClusterSettings(partitions=partitions))
        for member in members:
            path = Path(f"{member.name}.kvtwist")
            with closing(DataDirectory(path, RocksEngine, member.name, member.identity)) as kept:
                kept.save_first_map(record.topology())

    def found_local(self, nodes: int, port: int = 8001) -> None:
        """Write the data directories of an earlier ``kvcli local``."""
        self.found({f"node-{at + 1}": Address(LOOPBACK, port + at) for at in range(nodes)})

    def assert_refused(self, *arguments: str, says: list[str]) -> None:
        """Check that no node is started, and that one line contains *says*."""
        code, out, err = self.kvcli("local", f"--port={self.port}", *arguments)
        self.assertEqual((code, out, err.count("\n"), self.started), (2, "", 1, []), err)
        for part in says:
            self.assertIn(part, err)

    def assert_started(self, *arguments: str) -> None:
        """Check that the cluster is started."""
        said = self.kvcli("local", f"--port={self.port}", *arguments)
        self.assertEqual(said, (0, "", ""))
        self.assertEqual(len(self.started), 1)

    def test_the_same_cluster(self) -> None:
        """The same command starts the same cluster again."""
        self.found_local(3)
        self.assert_started("3")

    def test_fewer_nodes(self) -> None:
        """A lower number of nodes is refused."""
        self.found_local(3)
        says = ["node-1.kvtwist has the data", "`kvcli local 3`", "--fresh"]
        self.assert_refused("1", says=says)

    def test_more_nodes(self) -> None:
        """With a higher number, new nodes join. Without a number, all nodes start that there
        are."""
        self.found_local(4)
        old = ["node-1", "node-2", "node-3", "node-4"]
        self.assertEqual(nodes_to_start(None, {}), (old, set()))
        self.assertEqual(nodes_to_start(5, {}), ([*old, "node-5"], {"node-5"}))

    def test_a_node_has_left(self) -> None:
        """Its data is ignored. A new node gets another name."""
        self.found_local(3)
        path = Path("node-1.kvtwist")
        with closing(RocksEngine(path)) as engine:
            before = read_map(engine)
            assert before is not None
            later = replace(before, epoch=2, members=before.members[:2])
            batch = Batch()
            put_map(batch, later)
            engine.commit(batch, sync=True)
        self.assertEqual(nodes_to_start(None, {}), (["node-1", "node-2"], set()))
        grown = nodes_to_start(3, {})
        self.assertEqual(grown, (["node-1", "node-2", "node-4"], {"node-4"}))

    def test_a_node_that_was_just_added(self) -> None:
        """The cluster may list a node that has no map yet. So it has to ask for it again."""
        self.found_local(3)
        with closing(RocksEngine(Path("node-3.kvtwist"))) as engine:
            batch = Batch()
            batch.delete(MAP)
            engine.commit(batch, sync=True)
        self.assertEqual(nodes_to_start(3, {}).joining, {"node-3"})

    def test_other_ports(self) -> None:
        """The same cluster can be started on other ports: its nodes find each other."""
        self.found_local(2, port=9001)
        self.assert_started("2")

    def test_nodes_that_were_started_by_hand(self) -> None:
        """For a cluster that ``kvcli local`` did not start, the error recommends no such
        command."""
        self.found({"node-1": Address("10.0.0.1", 8001), "db": Address("10.0.0.2", 8001)})
        self.assert_refused("2", says=["node-1.kvtwist", "its own nodes", "--fresh"])

    def test_other_settings(self) -> None:
        """Another value of ``--partitions`` is refused."""
        self.found_local(1)
        self.assert_refused("1", "--partitions=32", says=["node-1.kvtwist", "--partitions=16"])
        self.assert_started("1", "--partitions=16")

    def test_a_lost_directory(self) -> None:
        """The error names the directory that is missing."""
        self.found_local(3)
        shutil.rmtree("node-2.kvtwist")
        self.assert_refused("3", says=["node-2.kvtwist is missing", "--fresh"])
        with closing(DataDirectory(Path("node-2.kvtwist"), RocksEngine, "node-2", "f" * 32)):
            pass  # a directory without a map
        self.assert_refused("3", says=["node-2.kvtwist is missing", "--fresh"])

    def test_a_damaged_directory(self) -> None:
        """A damaged directory is refused, and the error mentions ``--fresh``."""
        self.found_local(1)
        Path("node-1.kvtwist", "CURRENT").write_text("damaged")
        self.assert_refused("1", says=["node-1.kvtwist", "--fresh"])
        self.assert_started("1", "--fresh", "--yes")

    def test_in_use(self) -> None:
        """The data of a running cluster is refused with one error."""
        self.found_local(1)
        with closing(RocksEngine(Path("node-1.kvtwist"))):
            for options in ([], ["--fresh", "--yes"]):
                self.assert_refused(
                    "1", *options, says=["node-1.kvtwist", f"{os.getpid()}", "stop"]
                )

    def test_fresh_needs_yes(self) -> None:
        """Without a terminal, and only if there is data."""
        self.found_local(1)
        self.assert_refused("1", "--fresh", says=["delete all data of cluster", "add --yes"])
        self.assertTrue(Path("node-1.kvtwist/CURRENT").exists())
        shutil.rmtree("node-1.kvtwist")
        self.assert_started("1", "--fresh")

    def test_fresh(self) -> None:
        """``--fresh`` deletes the old data, and starts a new cluster."""
        self.found_local(3)
        self.assert_started("2", "--fresh", "--yes")
        self.assertEqual(os.listdir(), [])

    def test_a_port_is_in_use(self) -> None:
        """If the new cluster cannot start, ``--fresh`` deletes nothing."""
        self.found_local(1)
        with socket.create_server((LOOPBACK, 0)) as other:
            port = other.getsockname()[1]
            self.assert_refused(
                "1", "--fresh", f"--port={port}", says=[f"{port}", "another --port"]
            )
        self.assertEqual(os.listdir(), ["node-1.kvtwist"])

    def test_in_memory(self) -> None:
        """``--memory`` ignores old data."""
        self.found_local(3)
        self.assert_started("1", "--memory")
