"""Members say in which zone they are, and copies of one partition come into different zones."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from kvtwist.core.address import Address, parse_address
from kvtwist.core.cluster import meta
from kvtwist.core.cluster.topology import BootstrapRecord, Topology, check_zone, host_zone
from kvtwist.errors import ConfigurationError
from kvtwist.wire.handshake import Handshake
from tests.durable import DurableCase, DurableCluster, SteadyDisk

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

    def test_bootstrap(self) -> None:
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


class HostZonesTests(DurableCase):
    """Nodes without --zone. *hosts* has the host of each, by the last number of its address."""

    def setUp(self):
        pass

    def found(self, hosts, ip="10.0.0.{}"):
        self.cluster = DurableCluster(len(hosts), 16)
        self.places = [Address(ip.format(host), 8001 + at) for at, host in enumerate(hosts)]
        for number, address in enumerate(self.places, 1):
            self.cluster.start_node(number, listen=address, founders=tuple(self.places))
        self.cluster.run(2.0)
        return self.saved()

    def saved(self):
        return self.cluster.nodes[1].cluster.saved

    def hosts_of_rows(self):
        """The fewest hosts that a group has."""
        saved = self.saved()
        self.assertFalse(any(each.is_under_way for each in saved.groups.values()))
        return min(
            len({saved.member(name).address.host for name in group.members})
            for group in saved.groups.values()
        )

    def test_two_nodes_on_each_of_three_hosts(self):
        self.found([1, 1, 2, 2, 3, 3])
        self.cluster.run(90.0)
        self.assertEqual(self.hosts_of_rows(), 3)
        shown = self.cluster.network.result_of(self.cluster.client(1).topology()).members
        self.assertEqual([each.zone for each in shown], [each.host for each in self.places])

    def test_nodes_that_join_later(self):
        self.found([1, 2, 3])
        for number in (4, 5, 6):
            address = Address(f"10.0.0.{number - 3}", 9001)
            self.cluster.disks[number] = SteadyDisk()
            self.cluster.start_node(number, listen=address, founders=(), join=(self.places[0],))
        self.cluster.run(120.0)
        self.assertEqual((len(self.saved().active), self.hosts_of_rows()), (6, 3))
        self.assertTrue(all(map(self.saved().has_replicas, self.saved().active)))

    def test_nothing_moves_with_one_node_on_each_host(self):
        first = self.found([1, 2, 3, 4, 5])
        self.cluster.run(30.0)
        self.cluster.crash(5)
        self.cluster.start_node(5, listen=Address("10.0.0.9", 8001))
        self.cluster.run(30.0)
        self.assertEqual(self.saved().member("node-5").address.host, "10.0.0.9")
        self.assertEqual(self.saved().groups, first.bootstrap_record.topology().groups)

    def test_nothing_moves_on_loopback(self):
        first = self.found([1, 1, 2, 2, 3, 3], "127.0.0.{}")
        self.cluster.run(30.0)
        self.assertEqual(self.saved().groups, first.bootstrap_record.topology().groups)

    def test_nothing_moves_in_an_existing_cluster(self):
        new = BootstrapRecord.topology
        old = self.patch(
            BootstrapRecord, "topology", lambda record: replace(new(record), has_host_zones=False)
        )
        first = self.found([1, 1, 2, 2, 3, 3])
        old.restore()
        self.assertNotIn(b"zones", meta.encode(first))
        self.cluster.run(30.0)
        self.assertEqual(self.saved().groups, first.bootstrap_record.topology().groups)
        self.assertEqual(self.hosts_of_rows(), 2)

    def test_each_host_has_its_own_valid_zone(self):
        long = "a" * 60 + ".example.org"
        hosts = ["[fd00::1]", "[fd00::1:0]", "[fd00:1::]", "[fe80::1%eth0]", "_a", "a", "[::]"]
        hosts += [long, long + "x"]
        zones = {check_zone(host_zone(parse_address(f"{each}:1"))) for each in hosts}
        self.assertEqual(len(zones), len(hosts))
