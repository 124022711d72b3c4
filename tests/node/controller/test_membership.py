"""Members join, leave and are replaced while clients read and write."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.core.cluster.groups import META, Group
from kvtwist.core.cluster.topology import Topology
from kvtwist.errors import ConfigurationError, DiskFull, HasLeft, Refused
from kvtwist.wire import commands
from kvtwist.wire.handshake import Handshake
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase, SteadyDisk, replicas_of
from tests.inside import router_of

SETTLING_SECONDS = 60.0


class MembershipCase(DurableCase):
    size = 3
    partitions = 4

    def setUp(self) -> None:
        super().setUp()
        for at in range(60):
            self.put(f"key-{at}", "value")

    @property
    def map(self) -> Topology:
        """The latest map."""
        maps = [node.cluster.founded() for node in self.cluster.nodes.values()]
        return max(maps, key=lambda each: each.epoch)

    @property
    def names(self) -> list[str]:
        return [member.name for member in self.map.members]

    def join(self, number: int, **changes: Any) -> None:
        """Start a node that is new, with an empty disk."""
        self.cluster.disks[number] = SteadyDisk()
        self.join_again(number, **changes)

    def join_again(self, number: int, **changes: Any) -> None:
        """The same command line, with the disk as it is."""
        known = (Address(ip_of(1), PORT),)
        self.cluster.start_node(number, founders=(), join=known, **changes)

    def ask(self, change: str, *subjects: str) -> Any:
        arguments = {
            "change": change,
            "subjects": list(subjects),
            "cluster_version": CLUSTER_VERSION,
        }
        address = next(iter(self.cluster.nodes.values())).cluster.me.address
        return self.result(self.client.ask(address, commands.ChangeMap, arguments, 5.0))

    def held(self, number: int) -> int:
        """How many replicas of partitions a node has."""
        return len([group for group in replicas_of(self.cluster.nodes[number]).all() if group > 1])

    def assert_settled(self, copies: int = 3) -> None:
        """Each group has the replicas of its row, and all data is there."""
        rows: list[Group] = [*self.map.groups.values()]
        for row in rows:
            self.assertFalse(row.is_under_way, row)
            self.assertEqual(len(row.members), copies, row)
            for number, node in self.cluster.nodes.items():
                held = replicas_of(node).all()
                self.assertEqual(row.id in held, f"node-{number}" in row.members, (number, row))
        for at in range(60):
            self.assertEqual(self.get(f"key-{at}"), b"value")
            self.put(f"key-{at}", "value")
        self.assertEqual(self.cluster.fatal_errors, {})


class JoinTests(MembershipCase):
    def test_a_fourth_member(self) -> None:
        """It serves at once, and gets its share of the data."""
        self.join(4)
        self.cluster.run(1.0)
        self.assertEqual(self.names, ["node-1", "node-2", "node-3", "node-4"])
        here = self.cluster.client(4)
        self.assertEqual(self.result(here.get("key-1")).value, b"value")
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.held(4), 3)
        self.assert_settled()

    def test_started_again(self) -> None:
        """The same command line starts the node again. It joins only once."""
        self.join(4)
        self.cluster.run(2.0)
        epoch = self.map.epoch
        self.cluster.crash(4)
        self.join_again(4)
        self.cluster.run(2.0)
        self.assertEqual(self.map.epoch, epoch)
        self.cluster.run(SETTLING_SECONDS)
        self.assert_settled()

    def test_a_name_in_use(self) -> None:
        """A node cannot take the name of a member that runs."""
        self.cluster.disks[4] = SteadyDisk()
        self.cluster.start_node(
            4, founders=(), join=(Address(ip_of(1), PORT),), name="node-2", data_dir="other"
        )
        self.cluster.run(2.0)
        self.assertIn("choose another --id", str(self.cluster.fatal_errors["node-2"]))

    def test_the_name_of_the_member_that_it_asks(self) -> None:
        """This member refuses the connection already, and so the node ends, too."""
        self.cluster.disks[4] = SteadyDisk()
        self.cluster.start_node(
            4, founders=(), join=(Address(ip_of(1), PORT),), name="node-1", data_dir="other"
        )
        self.cluster.run(2.0)
        self.assertIn("with another --id", str(self.cluster.fatal_errors["node-1"]))


class GrowingTests(MembershipCase):
    size = 1

    def test_from_one_to_three(self) -> None:
        """A cluster of one grows to three replicas by two joins. Two would be weaker than one."""
        self.join(2)
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.held(2), 0)
        self.assert_settled(copies=1)
        self.join(3)
        self.cluster.run(SETTLING_SECONDS)
        self.assert_settled()


class LeavingTests(MembershipCase):
    size = 4

    def test_decommission(self) -> None:
        """A member gives all its replicas away. Then its node ends without an error."""
        self.ask("decommission", "node-2")
        self.cluster.run(SETTLING_SECONDS)
        self.assertIsInstance(self.cluster.fatal_errors.pop("node-2"), HasLeft)
        self.cluster.crash(2)
        self.assertEqual(self.names, ["node-1", "node-3", "node-4"])
        self.assert_settled()

    def test_a_full_disk(self) -> None:
        """A member whose disk is full can leave, and its node ends without an error."""
        self.cluster.disks[2].problem = DiskFull("the disk is full")
        for at in range(10):
            self.put(f"key-{at}", "value")
        self.ask("decommission", "node-2")
        self.cluster.run(SETTLING_SECONDS)
        self.assertIsInstance(self.cluster.fatal_errors.pop("node-2", None), HasLeft)
        self.cluster.crash(2)
        self.assertEqual(self.names, ["node-1", "node-3", "node-4"])
        self.assert_settled()

    def test_too_few_remain(self) -> None:
        with self.assertRaises(Refused):
            self.ask("decommission", "node-2", "node-3")

    def test_a_lost_disk(self) -> None:
        """A node with the same name and an empty disk takes the place of the one that is gone."""
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.join(2, replace=True)
        self.cluster.run(SETTLING_SECONDS)
        self.assertGreater(self.held(2), 0)
        self.assert_settled()

    def test_a_lost_disk_is_found(self) -> None:
        """A node whose place another disk has taken learns that, and ends."""
        old = self.cluster.disks[2]
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.join(2, replace=True)
        self.cluster.run(2.0)
        self.cluster.crash(2)
        new, self.cluster.disks[2] = self.cluster.disks[2], old
        self.cluster.start_node(2)
        self.cluster.run(2.0)
        error = self.cluster.fatal_errors.pop("node-2", None)
        self.assertIsInstance(error, ConfigurationError)
        self.assertIn("another data directory has its place", str(error))
        self.cluster.crash(2)
        self.cluster.disks[2] = new
        self.cluster.start_node(2)
        self.cluster.run(SETTLING_SECONDS)
        self.assert_settled()

    def test_replaced_while_connected(self) -> None:
        """Its control links are older than the map, so only its bulk links are refused."""
        host, peers = self.cluster.network.host(ip_of(2)), router_of(self.cluster.nodes[2])._peers
        host.freeze()
        self.cluster.run(2.0)
        self.join(5, name="node-2", replace=True)
        self.cluster.run(2.0)
        host.thaw()
        for link in peers.control():
            peers.bulk(link.address).disconnect("for a test")
        self.cluster.run(6.0)
        error = self.cluster.fatal_errors.pop("node-2", None)
        self.assertIsInstance(error, ConfigurationError)
        self.assertIn("another data directory has its place", str(error))

    def test_removed_while_it_was_away(self) -> None:
        """A member that comes back after it was removed learns that, and ends."""
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.ask("remove", "node-2")
        self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.names, ["node-1", "node-3", "node-4"])
        self.assert_settled()
        self.cluster.start_node(2)
        self.cluster.run(10.0)
        self.assertIsInstance(self.cluster.fatal_errors.pop("node-2"), ConfigurationError)

    def test_two_were_removed_while_they_were_away(self) -> None:
        """They still gossip with each other. In one zone, they never have a majority."""
        for number in (5, 6):
            self.join(number, zone="late")
        self.cluster.run(SETTLING_SECONDS)
        for number in (5, 6):
            self.cluster.crash(number)
        self.cluster.run(2.0)
        for number in (5, 6):
            self.ask("remove", f"node-{number}")
            self.cluster.run(SETTLING_SECONDS)
        self.assertEqual(self.names, ["node-1", "node-2", "node-3", "node-4"])
        for number in (5, 6):
            self.join_again(number, zone="late")
        self.cluster.run(15.0)
        for number in (5, 6):
            error = self.cluster.fatal_errors.pop(f"node-{number}", None)
            self.assertIsInstance(error, ConfigurationError)

    def test_lost_for_long(self) -> None:
        """Other members get the replicas of one that stays away. No person must do anything."""
        self.ask("set", "replace-after", "20")
        self.cluster.crash(2)
        self.cluster.run(20.0 + SETTLING_SECONDS)
        self.assertEqual(self.map.member("node-2").state, "lost")
        self.assert_settled()


class OldMapTests(MembershipCase):
    def test_a_change_through_a_full_disk(self) -> None:
        """A node that cannot save later maps still passes on a request, although it does not know
        the member that controls the map now."""
        self.cluster.disks[3].problem = DiskFull("the disk is full")
        self.put("key-1", "value")
        self.join(4, name="first")
        self.cluster.run(SETTLING_SECONDS)
        self.assertTrue(replicas_of(self.cluster.nodes[4]).all()[META].leads)
        self.result(self.cluster.client(3).change_map("pause"))
        self.cluster.run(1.0)
        self.assertTrue(self.map.is_paused)

    def test_a_member_that_was_replaced_meanwhile(self) -> None:
        """A node that cannot save later maps blames its own disk, not the new member's."""
        mine = self.cluster.nodes[3].cluster
        later = replace(mine.founded().member("node-2"), identity="f" * 32)
        members = tuple(later if each.name == "node-2" else each for each in self.map.members)
        mine.check_membership(replace(self.map, members=members, epoch=self.map.epoch + 1))
        theirs = Handshake(cluster_id=self.map.cluster_id, name="node-2", identity=later.identity)
        handshakes = self.cluster.nodes[3]._parts.assembly.shared.handshakes
        self.assertIn("node-3 has not saved the map", str(handshakes.incompatibility(theirs)))


class FullNewMemberTests(MembershipCase):
    """The disk of a new member is full before it has any data."""

    partitions = 8

    def setUp(self) -> None:
        super().setUp()
        self.join(4)
        self.cluster.run(4.0)
        self.cluster.disks[4].problem = DiskFull("the disk is full")
        self.cluster.run(10.0)
        self.assertTrue(self.map.has_replicas("node-4"))

    def test_repairs_go_on(self) -> None:
        """The other members repair a lost disk. The new member gets its share when it has room."""
        self.cluster.crash(3)
        self.cluster.run(2.0)
        self.join(3, replace=True)
        self.cluster.run(SETTLING_SECONDS)
        self.assert_settled()
        self.cluster.disks[4].problem = None
        self.cluster.run(SETTLING_SECONDS)
        self.assert_settled()
        self.assertGreater(self.held(4), 0)

    def test_decommission(self) -> None:
        """The member can leave again, although it saves no map."""
        self.ask("decommission", "node-4")
        self.cluster.run(30.0)
        self.assertNotIn("node-4", self.names)
        self.assertIsInstance(self.cluster.fatal_errors["node-4"], HasLeft)
