"""The bootstrap of a cluster, with whole nodes in the simulated network."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.errors import Unavailable
from kvtwist.wire.commands import Status
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.link import Link
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of


class BootstrapTests(SynchronousTestCase):
    """A user starts the nodes by hand, in any order, and makes mistakes."""

    def cluster_ids(self, cluster: MemoryCluster) -> set[str]:
        """The cluster ids that the running nodes have."""
        return {
            node.cluster.topology.cluster_id if node.cluster.topology else ""
            for node in cluster.nodes.values()
        }

    def test_any_order_of_starting(self) -> None:
        """The nodes found one cluster, in whatever order they start."""
        for order in ((1, 2, 3), (3, 1, 2), (2, 3, 1)):
            cluster = MemoryCluster()
            for number in order:
                cluster.start(number)
                cluster.run(1.3)
            self.assertEqual(len(self.cluster_ids(cluster)), 1)
            self.assertNotIn("", self.cluster_ids(cluster))

    def test_any_order_of_peers(self) -> None:
        """The order of the addresses in ``--peers`` does not matter."""
        cluster = MemoryCluster()
        for number in (1, 2, 3):
            turned = cluster.addresses[number:] + cluster.addresses[:number]
            cluster.start_node(number, founders=turned)
        cluster.run(2)
        self.assertNotIn("", self.cluster_ids(cluster))

    def test_waits_for_every_founder_and_names_it(self) -> None:
        """The cluster is founded only when all founders are up. Until then errors name the missing
        ones."""
        cluster = MemoryCluster()
        cluster.start(1, 2)
        cluster.run(2)
        client = cluster.client(1, timeout_seconds=1.0)
        error = self.assertRaises(Unavailable, cluster.network.result_of, client.get("k"))
        self.assertIn("10.0.0.3:8001 (connection refused)", str(error))
        self.assertEqual(error.waiting_for, ("10.0.0.3:8001 (connection refused)",))
        answer = cluster.network.result_of(client.status(cluster.addresses[0]))
        self.assertEqual(answer["waiting_for"], ["10.0.0.3:8001 (connection refused)"])
        self.assertEqual(answer["cluster_id"], "")

    def test_a_request_made_in_the_bootstrap_is_done_after_it(self) -> None:
        """A request that arrives before the bootstrap waits, and is carried out after it."""
        cluster = MemoryCluster()
        cluster.start(1, 2)
        cluster.run(1)
        writing = cluster.client(1).put("k", "v")
        cluster.start(3)
        self.assertGreater(cluster.network.result_of(writing), 0)

    def test_alone(self) -> None:
        """``twistd -n kvnode`` starts a cluster of one node, at once."""
        cluster = MemoryCluster(size=1)
        cluster.start_node(1, founders=())
        client = cluster.client()
        cluster.network.result_of(client.put("k", "v"), seconds=1)
        self.assertEqual(cluster.network.result_of(client.get("k")).value, b"v")

    def test_a_restarted_node_comes_back_into_the_same_cluster(self) -> None:
        """A node in memory that restarts joins the same cluster again."""
        cluster = MemoryCluster()
        cluster.found()
        before = self.cluster_ids(cluster)
        cluster.crash(2)
        cluster.run(3)
        cluster.start(2)
        cluster.run(2)
        self.assertEqual(self.cluster_ids(cluster), before)
        client = cluster.client(1)
        cluster.network.result_of(client.put(cluster.key_of(2), "again"))
        self.assertEqual(cluster.network.result_of(client.get(cluster.key_of(2))).value, b"again")

    def test_a_founder_that_crashes_in_the_bootstrap(self) -> None:
        """A founder may crash at any moment of the bootstrap: there is only one cluster in the
        end."""
        for moment_ms in range(0, 400, 7):
            cluster = MemoryCluster()
            cluster.start()
            cluster.run(moment_ms / 1000)
            cluster.crash(3)
            cluster.run(0.05)
            cluster.start(3)
            cluster.run(4)
            self.assertEqual(len(self.cluster_ids(cluster)), 1, moment_ms)
            self.assertNotIn("", self.cluster_ids(cluster), moment_ms)

    def test_different_lists_of_founders(self) -> None:
        """Nodes with different lists of founders report the difference."""
        cluster = MemoryCluster(size=2)
        cluster.start(1)
        cluster.start_node(2, founders=(*cluster.addresses, Address(ip_of(3), PORT)))
        cluster.run(2)
        (missing,) = cluster.nodes[1].cluster.waiting_for()
        self.assertIn("its --peers differ", missing)
        self.assertEqual(self.cluster_ids(cluster), {""})

    def test_different_settings(self) -> None:
        """Nodes with different settings report the difference, and found no cluster."""
        cluster = MemoryCluster(size=2)
        cluster.start(1)
        cluster.start_node(2, partitions=32)
        cluster.run(2)
        (missing,) = cluster.nodes[1].cluster.waiting_for()
        self.assertIn("partitions: 32 there, 16 here", missing)

    def test_of_two_nodes_with_one_name_the_later_one_stops(self) -> None:
        """Of two nodes with the same ``--id`` only the one that started later stops."""
        cluster = MemoryCluster(size=2)
        cluster.start(1)
        cluster.run(1)
        cluster.start_node(2, name="node-1")
        cluster.fatal_errors.clear()
        cluster.run(1)
        self.assertIn(
            "start the node at 10.0.0.2:8001 with another --id", self.only_fatal_error(cluster)
        )

    def test_of_two_nodes_with_one_name_when_the_earlier_connects(self) -> None:
        """The later one also stops if the earlier one opens the connection."""
        cluster = MemoryCluster(size=2)
        cluster.start(1)
        cluster.run(5)
        with cluster.network.cut(ip_of(2), ip_of(1)):
            cluster.start_node(2, name="node-1")
        cluster.run(3)
        self.assertIn(
            "start the node at 10.0.0.2:8001 with another --id", self.only_fatal_error(cluster)
        )

    def only_fatal_error(self, cluster: MemoryCluster) -> str:
        """The error of the one node that has failed."""
        (error,) = cluster.fatal_errors.values()
        return str(error)

    def test_a_forged_handshake(self) -> None:
        """Promise 4: a forged `Hello` with the name of a node does not stop that node."""
        cluster = MemoryCluster(size=2)
        forged = Handshake(name="node-1", address="9.9.9.9:1", identity="x", started_ms=0)
        for founded in (False, True):
            if founded:
                cluster.start(2)
            else:
                cluster.start(1)
            cluster.run(2)
            host = cluster.network.host("10.0.9.9")
            link = Link(host, cluster.addresses[0], lambda: forged, lambda: 0.5, Timeouts(host))
            link.start()
            cluster.run(2)
            self.assertIsNone(link.connection)
            self.assertEqual(cluster.fatal_errors, {})
            cluster.network.result_of(link.stop())

    def test_two_nodes_with_one_name_start_together(self) -> None:
        """Exactly one of the two stops, however close together they start."""
        for apart_ms in (0, 1, 2, 50):
            cluster = MemoryCluster(size=2)
            cluster.start_node(1)
            cluster.run(apart_ms / 1000)
            cluster.start_node(2, name="node-1")
            cluster.run(3)
            self.assertEqual(len(cluster.failed_addresses), 1, apart_ms)

    def test_a_shorter_list_after_the_bootstrap(self) -> None:
        """A node that restarts with a shorter ``--peers`` still reaches all members."""
        cluster = MemoryCluster()
        cluster.found()
        cluster.crash(3)
        cluster.start_node(3, founders=(cluster.addresses[0], cluster.addresses[2]))
        cluster.run(3)
        client = cluster.client(3)
        network = cluster.network
        with network.cut(CLIENT_IP, ip_of(1)), network.cut(CLIENT_IP, ip_of(2)):
            network.result_of(client.put(cluster.key_of(2), "v"))

    def test_a_node_unknown_to_a_founded_cluster(self) -> None:
        """A node that the founded cluster does not include stops, and says why."""
        cluster = MemoryCluster(size=2)
        cluster.found()
        unknown_address = Address(ip_of(9), PORT)
        cluster.start_node(
            9, listen=unknown_address, founders=(*cluster.addresses, unknown_address)
        )
        cluster.run(2)
        self.assertIn("created without node-9", str(cluster.fatal_errors["node-9"]))

    def test_another_name_at_a_members_address(self) -> None:
        """A member that restarts with another ``--id`` stops, and says why."""
        cluster = MemoryCluster(size=2)
        cluster.found()
        cluster.crash(2)
        cluster.start_node(2, name="nod-2")
        cluster.run(2)
        self.assertIn("knows 10.0.0.2:8001 as node-2", str(cluster.fatal_errors["nod-2"]))

    def test_a_node_of_another_cluster(self) -> None:
        """Members of two clusters do not mix, also if their ``--peers`` overlap."""
        cluster = MemoryCluster(size=2)
        cluster.found()
        alone = Address(ip_of(3), PORT)
        cluster.start_node(3, listen=alone, founders=(alone,))
        cluster.run(1)
        client = cluster.client(1)
        cluster.network.result_of(client.get("k"))
        answer = cluster.network.result_of(client.topology())
        self.assertEqual(len(answer.members), 2)
        error = self.assertRaises(Unavailable, cluster.network.result_of, client.status(alone), 5.0)
        self.assertIn("check --peers", str(error))

    def test_status_after_the_bootstrap(self) -> None:
        """The `Status` command reports the founded cluster."""
        cluster = MemoryCluster()
        cluster.found()
        cluster.network.result_of(cluster.client().put(cluster.key_of(2), "v"))
        status = cluster.network.result_of(cluster.client().status(cluster.addresses[1]))
        self.assertEqual((status["name"], status["key_count"], status["epoch"]), ("node-2", 1, 1))
        self.assertEqual(set(status), {name.decode() for name, _ in Status.response})
        self.assertEqual((status["waiting_for"], status["unreachable"]), ([], []))
