"""Members say in which zone they are, and copies of one partition come into different zones."""

from __future__ import annotations

from collections.abc import Mapping

from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import ConfigurationError
from kvtwist.wire.handshake import Handshake
from tests.durable import DurableCase, DurableCluster

ZONES = {1: "a", 2: "a", 3: "b", 4: "b", 5: "c", 6: "c"}


class ZonesTests(DurableCase):
    partitions = 4

    def setUp(self) -> None:
        self.cluster = DurableCluster(len(ZONES), self.partitions)
        for number, zone in ZONES.items():
            self.cluster.start_node(number, zone=zone)
        self.cluster.run(2.0)
        self.client = self.cluster.client()

    def map_of(self, number: int = 1) -> Topology:
        saved = self.cluster.nodes[number].cluster.saved
        assert saved is not None
        return saved

    def assert_zones(self, zones: Mapping[int, str]) -> None:
        """All maps have these zones, and no partition has two copies in one zone."""
        for number in self.cluster.nodes:
            topology = self.map_of(number)
            self.assertEqual({int(each.name[-1]): each.zone for each in topology.members}, zones)
            for partition in range(self.partitions):
                used = {each.zone_on_ring for each in topology.replicas(partition)}
                self.assertEqual(len(used), 3)

    def test_founding(self) -> None:
        """The first map knows no zones. Copies move at once, while clients write."""
        self.put("key", "value")
        self.cluster.run(60.0)
        self.assert_zones(ZONES)
        self.assertEqual(self.get("key"), b"value")

    def test_restarts(self) -> None:
        """A node that does not name its zone keeps it. Another name counts."""
        self.cluster.run(60.0)
        self.cluster.crash(1)
        self.cluster.start_node(1)
        self.cluster.run(10.0)
        self.assert_zones(ZONES)
        self.cluster.crash(2)
        self.cluster.start_node(2, zone="d")
        self.cluster.run(60.0)
        self.assert_zones(ZONES | {2: "d"})

    def test_invalid(self) -> None:
        """A member cannot put a strange name into the map."""
        cluster = self.cluster.nodes[1].cluster
        strange = Handshake(name="node-2", identity="f" * 32, address="10.0.0.2:8001", zone="\n")
        self.assertRaises(ConfigurationError, cluster.member_heard, strange)
        self.assertEqual(cluster.founded().member("node-2").zone, "a")
