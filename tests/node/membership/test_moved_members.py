"""Members return at other addresses, and everybody finds them again."""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace
from typing import Any

from twisted.logger import capturedLogs, formatEvent

from kvtwist.client import Client
from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.cluster.groups import META
from kvtwist.errors import ConfigurationError, StoreDamaged
from kvtwist.node.controller import gossip
from kvtwist.storage.layout import MAP
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import PARTITIONS, DurableCase, DurableCluster, SteadyDisk

OTHER_PORT = 9001


class MovedCase(DurableCase):
    size = 3

    def setUp(self) -> None:
        super().setUp()
        for at in range(20):
            self.put(f"key-{at}", "value")
        self.now = dict(enumerate(self.cluster.addresses, start=1))

    def move(self, *moves: tuple[int, Address], **changes: Any) -> None:
        """Stop these nodes, and start them with the same disks at other addresses."""
        for number, _ in moves:
            self.cluster.crash(number)
        for number, address in moves:
            self.cluster.start_node(number, listen=address, **changes)
            self.now[number] = address

    def assert_found(self) -> None:
        """All nodes have connections to all others, and a saved map with all addresses."""
        for node in self.cluster.nodes.values():
            saved = node.cluster.saved
            assert saved is not None
            addresses = {int(each.name[-1]): each.address for each in saved.members}
            self.assertEqual(addresses, self.now, node.cluster.me.name)
            self.assertEqual(node.peers.unreachable(), [])

    def assert_served(self, client: Client) -> None:
        """Every partition has a leader, and its data."""
        for at in range(20):
            self.result(client.put(f"new-{at}", "value"))
            self.assertEqual(self.result(client.get(f"key-{at}")).value, b"value")

    def new_client(self) -> Client:
        peers = [str(address) for address in self.now.values()]
        return Client(
            self.cluster.network.host(CLIENT_IP), peers, insecure=True, random=lambda: 0.5
        )


class MovedMemberTests(MovedCase):
    def test_one_member(self) -> None:
        """The others find it without a restart, and save its address."""
        self.move((3, Address(ip_of(3), OTHER_PORT)))
        self.cluster.run(5.0)
        self.assert_found()
        self.assert_served(self.new_client())
        self.assertEqual(self.cluster.nodes[1].cluster.founded().epoch, 3)

    def test_the_address_is_on_the_disks(self) -> None:
        """A node that starts later knows the address before it hears the member."""
        self.move((3, Address(ip_of(3), OTHER_PORT)))
        self.cluster.run(5.0)
        self.cluster.crash(3)
        self.cluster.crash(1)
        node = self.cluster.start_node(1)
        self.assertEqual(node.cluster.founded().member("node-3").address, self.now[3])

    def test_an_old_map_on_the_disk(self) -> None:
        """S7: a node refuses a database from before the last change of its map."""
        disk = self.cluster.disks[1]
        before = disk.synced.get(MAP)
        assert before is not None
        self.move((3, Address(ip_of(3), OTHER_PORT)))
        self.cluster.run(5.0)
        self.cluster.crash(1)
        disk.synced._content.put(MAP, before)
        error = self.assertRaises(StoreDamaged, self.cluster.start_node, 1)
        self.assertIn("version 2 of the cluster's map", str(error))

    def test_all_members_at_once(self) -> None:
        """They find each other by ``--peers``, and go on with their data."""
        moves = [(number, Address(ip_of(number), OTHER_PORT)) for number in (1, 2, 3)]
        self.move(*moves, founders=tuple(address for _, address in moves))
        self.cluster.run(8.0)
        self.assert_found()
        self.assert_served(self.new_client())

    def test_two_members_swap_addresses(self) -> None:
        """All replicas find their leaders (Redis #14633)."""
        self.move((1, Address(ip_of(2), PORT)), (2, Address(ip_of(1), PORT)))
        self.cluster.run(5.0)
        self.assert_found()
        self.assert_served(self.new_client())

    def test_a_running_client(self) -> None:
        """A client that was made before finds members where they are now, also when all of them
        have moved one after another."""
        for number in (1, 2, 3):
            self.move((number, Address(ip_of(number), OTHER_PORT)))
            self.assert_served(self.client)
            self.cluster.run(5.0)
        self.assert_found()
        self.assert_served(self.client)

    def test_a_member_without_the_meta_group(self) -> None:
        """A member that has no replica of the meta group gets a later map by gossip."""
        cluster = DurableCluster(4, PARTITIONS)
        cluster.found()
        cluster.crash(1)
        cluster.start_node(1, listen=Address(ip_of(1), OTHER_PORT))
        cluster.run(5.0)
        saved = cluster.nodes[4].cluster.saved
        assert saved is not None
        self.assertIsNone(saved.groups[META].replica_of("node-4"))
        self.assertEqual((saved.epoch, saved.members[0].address.port), (3, OTHER_PORT))

    def test_a_copy_of_a_running_node(self) -> None:
        """If a copy of a data directory is started at another address while the node still runs,
        the copy stops at once. Both would vote as the same member (R11)."""
        for founders in ((), self.cluster.addresses):
            self.cluster.crash(3)
            disk = self.cluster.disks[3]
            copy = deepcopy(disk)
            node = self.cluster.start_node(3)
            self.cluster.run(1.0)
            self.cluster.disks[3] = copy
            self.cluster.start_node(3, listen=Address(ip_of(9), OTHER_PORT), founders=founders)
            self.cluster.run(0.1)
            self.cluster.network.crash(ip_of(9))
            self.cluster.nodes[3], self.cluster.disks[3] = node, disk
            error = self.cluster.fatal_errors.pop("node-3", None)
            self.assertIn("the name node-3 is already used by the node at", str(error))
            self.cluster.run(5.0)
            self.assert_found()
            self.assert_served(self.client)

    def test_an_old_copy_of_a_node_that_has_moved(self) -> None:
        """If an old copy of a data directory is started at the earlier address of a member, the
        others stay with the member, and the copy ends."""
        self.cluster.crash(3)
        copy = deepcopy(self.cluster.disks[3])
        self.now[3] = Address(ip_of(9), OTHER_PORT)
        self.cluster.start_node(3, listen=self.now[3])
        self.cluster.run(5.0)
        node, disk = self.cluster.nodes[3], self.cluster.disks[3]
        self.cluster.disks[3] = copy
        self.cluster.start_node(3)
        self.cluster.run(5.0)
        self.assertIn(f"node-3 runs at {self.now[3]}", str(self.cluster.fatal_errors["node-3"]))
        self.cluster.network.crash(ip_of(3))
        self.cluster.nodes[3], self.cluster.disks[3] = node, disk
        self.cluster.fatal_errors.clear()
        self.assert_found()
        self.assert_served(self.client)

    def test_its_machine_has_lost_power(self) -> None:
        """The connections that it had before look open for a minute. They keep none of its new ones
        out, or it would get no snapshot (seed 10335)."""
        self.cluster.network.host(ip_of(3)).die("power")
        self.cluster.disks[3].crash()
        self.now[3] = Address(ip_of(9), OTHER_PORT)
        node = self.cluster.start_node(3, listen=self.now[3])
        self.cluster.run(3.0)
        links = [node.peers.bulk(address) for address in self.cluster.addresses[:2]]
        for link in links:
            link.disconnect("the network was interrupted")
        self.cluster.run(3.0)
        self.assertEqual([link for link in links if link.connection is None], [])

    def test_an_unreadable_map(self) -> None:
        """A map that one member has damaged stops no other node, and is logged once."""
        other = self.cluster.nodes[1]
        assert other.cluster.saved is not None
        later = replace(other.cluster.saved, epoch=9)
        self.patch(gossip, "encode", lambda _: b"damaged")
        other.cluster.saved = later
        with capturedLogs() as events:
            self.cluster.run(5.0)
        lines = [formatEvent(event) for event in events]
        found = [line for line in lines if "keeps its map of the cluster" in line]
        self.assertEqual((len(found), self.cluster.fatal_errors), (2, {}))
        self.assert_served(self.client)

    def test_its_name_at_the_address_of_another_member(self) -> None:
        """A member goes on if a program with its name runs where another member should be."""
        self.cluster.crash(1)
        self.cluster.crash(2)
        here = self.cluster.addresses[1]
        self.cluster.disks[1], disk = SteadyDisk(), self.cluster.disks[1]
        self.cluster.start_node(1, listen=here, founders=(here, Address(ip_of(8), PORT)))
        self.cluster.run(1.0)
        self.cluster.disks[1] = disk
        self.cluster.start_node(1)
        self.cluster.run(5.0)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.assert_served(self.client)

    def test_an_address_that_the_others_cannot_reach(self) -> None:
        """A node refuses to start at a loopback address if others are on other machines. They would
        look for it on their own machine."""
        self.cluster.crash(3)
        here = Address(LOOPBACK, PORT)
        for founders in ((), self.cluster.addresses):
            error = self.assertRaises(
                ConfigurationError,
                self.cluster.start_node,
                3,
                advertise=here,
                founders=founders,
            )
            self.assertIn("only programs on its own machine reach it", str(error))
            self.cluster.network.crash(ip_of(3))
            self.cluster.disks[3].crash()
        all_here = (here, Address(LOOPBACK, OTHER_PORT))
        self.cluster.start_node(3, advertise=here, founders=all_here)
