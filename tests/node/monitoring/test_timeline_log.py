"""What a node logs about the cluster: one line for each change, and no false alarms."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.node.limits import Limits
from tests.cluster import MemoryCluster, ip_of
from tests.durable import DurableCluster

ABOUT_ADDRESSES = "INSECURE"
"""A node that listens on more than the loopback address warns of that at each start."""


@contextmanager
def logged(*levels: LogLevel) -> Iterator[list[str]]:
    """Collects the lines of these levels until the end of the block."""
    lines: list[str] = []
    with capturedLogs() as events:
        yield lines
    lines += [formatEvent(event) for event in events if event["log_level"] in levels]


class TimelineLogTests(SynchronousTestCase):
    def cluster(self, size: int = 3, partitions: int = 4) -> DurableCluster:
        return DurableCluster(size, partitions)

    def founded(self, size: int = 3, partitions: int = 4) -> DurableCluster:
        """A cluster that has been running for some time."""
        cluster = self.cluster(size, partitions)
        cluster.found()
        cluster.run(10.0)
        return cluster

    def test_a_healthy_bootstrap_logs_no_warning(self) -> None:
        """There is no warning when the nodes start one after the other, and a client is there
        before them."""
        for apart_seconds in (0.0, 0.03, 0.06, 0.3):
            cluster = self.cluster()
            with logged(LogLevel.warn, LogLevel.error, LogLevel.critical) as lines:
                writing = cluster.client().put("key", "value")
                for number in (1, 2, 3):
                    cluster.start(number)
                    cluster.run(apart_seconds)
                cluster.network.result_of(writing)
                cluster.run(10.0)
            lines = [line for line in lines if ABOUT_ADDRESSES not in line]
            self.assertEqual(lines, [], apart_seconds)

    def test_a_lost_member_and_its_return_are_one_line_each(self) -> None:
        """Each of the two other nodes logs how many partitions are available. The elections are one
        line, too."""
        cluster = self.founded()
        with logged(LogLevel.warn, LogLevel.info) as lines:
            cluster.crash(3)
            cluster.run(20.0)
        line = (
            "node-3 is silent. 4 of 4 partitions are available to this node, but 4 of them can "
            "stop if it loses another member. No connection to 10.0.0.3:8001 (connection refused)."
        )
        self.assertEqual(lines[:2], [line] * 2)
        for election in lines[2:]:
            self.assertRegex(election, r"^node-[12] now leads partitions? [\d, and]+\.$")
        self.assertLessEqual(len(lines), 4)
        with logged(LogLevel.warn, LogLevel.info) as lines:
            cluster.start(3)
            cluster.run(20.0)
        line = "node-3 is back after 20 s. 4 of 4 partitions are available to this node."
        self.assertEqual([each for each in lines if "node-3 is back after" in each], [line] * 2)
        self.assertEqual([each for each in lines if "silent" in each], [])

    def test_a_lost_majority_is_one_line(self) -> None:
        """The line counts the partitions, and names the members to start."""
        cluster = self.founded()
        cluster.crash(3)
        cluster.run(10.0)
        with logged(LogLevel.warn, LogLevel.info) as lines:
            cluster.crash(2)
            cluster.run(20.0)
        line = (
            "node-2 is silent. 0 of 4 partitions are available to this node; the others need a "
            "majority of their replicas: start node-2, node-3, or repair the network. No "
            "connection to 10.0.0.2:8001 (connection refused), 10.0.0.3:8001 (connection refused)."
        )
        self.assertEqual(lines[0], line)
        self.assertIn("node-1 stops leading partitions", lines[1])
        self.assertEqual(len(lines), 2)

    def test_partitions_with_replicas_elsewhere(self) -> None:
        """If there are more members than replicas, a lost member concerns only some partitions."""
        cluster = self.founded(size=5, partitions=16)
        placement = cluster.nodes[1].cluster.founded().placement.replicas
        lost = {"node-4", "node-5"}
        available = sum(len(lost & {*row}) < 2 for row in placement)
        self.assertTrue(0 < available < 16)
        with logged(LogLevel.warn) as lines:
            cluster.crash(4)
            cluster.crash(5)
            cluster.run(10.0)
        said = f"node-4 and node-5 are silent. {available} of 16 partitions are available"
        self.assertEqual(sum(said in line for line in lines), 3)

    def test_a_member_that_is_cut_off(self) -> None:
        """Its old connections end one by one. That is logged as one loss."""
        cluster = self.cluster()
        cluster.limits = Limits(idle_seconds_max=10)
        cluster.found()
        cluster.run(10.0)
        network = cluster.network
        cuts = network.cut(ip_of(1), ip_of(3)), network.cut(ip_of(2), ip_of(3))
        with logged(LogLevel.warn, LogLevel.info) as lines, cuts[0], cuts[1]:
            cluster.run(20.0)
        self.assertEqual(len([line for line in lines if "node-3 is silent" in line]), 2)
        alone = "node-3 hears no other node: node-1 and node-2 are silent. 0 of 4 partitions"
        self.assertEqual(len([line for line in lines if alone in line]), 1)
        self.assertEqual(len([line for line in lines if "silent" in line]), 3)

    def test_a_frozen_member(self) -> None:
        """A frozen member keeps its connections, but is logged as lost."""
        cluster = self.founded()
        host = cluster.network.host(ip_of(3))
        with logged(LogLevel.warn, LogLevel.info) as lines:
            host.freeze()
            cluster.run(20.0)
        self.assertEqual(len([line for line in lines if "node-3 is silent" in line]), 2)
        with logged(LogLevel.warn, LogLevel.info) as lines:
            host.thaw()
            cluster.run(20.0)
        self.assertEqual(len([line for line in lines if "node-3 is back" in line]), 2)

    def test_a_cluster_in_memory(self) -> None:
        """Each key has one copy, so a lost member makes its partitions unavailable."""
        cluster = MemoryCluster()
        cluster.settings = ClusterSettings(partitions=16)
        cluster.found()
        cluster.run(10.0)
        owned = cluster.nodes[1].cluster.founded().placement.owned("node-3")
        with logged(LogLevel.warn) as lines:
            cluster.crash(3)
            cluster.run(20.0)
        self.assertEqual(len(lines), 2)
        self.assertIn(f". {16 - owned} of 16 partitions are available to this node;", lines[0])

    def test_a_stopping_node_logs_no_loss(self) -> None:
        """When all nodes are stopped at once, none of them logs a lost member."""
        cluster = self.founded()
        with logged(LogLevel.warn) as lines:
            for stopped in [node.stopService() for node in cluster.nodes.values()]:
                cluster.network.result_of(stopped)
            cluster.run(10.0)
        self.assertEqual(lines, [])

    def test_the_addresses_of_members_are_logged(self) -> None:
        """The log has each IP address from which a member has connected, once. So it shows a
        program that uses a member's name and identity."""
        cluster = self.cluster()
        with logged(LogLevel.info) as lines:
            cluster.found()
            cluster.run(10.0)
            cluster.crash(3)
            cluster.run(10.0)
            cluster.start(3)
            cluster.run(10.0)
        said = [line for line in lines if "node-2 connects from" in line]
        self.assertEqual(said, ["node-2 connects from 10.0.0.2"] * 3)
