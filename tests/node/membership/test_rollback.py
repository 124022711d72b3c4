"""A node starts from an older copy of its data directory (S7)."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.status.status import status_object
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.node.membership.join import Join
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.storage.directory import read_rolled_back
from kvtwist.storage.offline.check import check_view
from kvtwist.testing.disk import Disk
from kvtwist.wire import commands
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import salvaged_values
from tests.node.controller.test_membership import MembershipCase

REBUILD_SECONDS = 15.0
KEYS = [f"late-{at}" for at in range(20)]


class RollbackCase(MembershipCase):
    def identity(self, number: int) -> str:
        return self.cluster.nodes[number].cluster.me.identity

    def write(self, value: str = "acknowledged") -> None:
        for key in KEYS:
            self.put(key, value)
        self.cluster.run(0.1)

    def roll_back(self, number: int, copy: Disk) -> None:
        if number in self.cluster.nodes:
            self.cluster.crash(number)
        self.cluster.disks[number] = copy
        self.cluster.start_node(number)

    def status_of(self, number: int) -> dict[str, Any]:
        address = Address(ip_of(number), PORT)
        answer: dict[str, Any] = self.result(
            self.cluster.client().ask(address, commands.Status, {}, 5)
        )
        return answer

    def said(self) -> dict[str, Any]:
        """What ``kvcli status --json`` prints."""
        survey = Survey(self.cluster.client().ask)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        return status_object(survey)

    def assert_rebuilt(self, number: int, old_identity: str) -> None:
        self.cluster.run(REBUILD_SECONDS)
        self.assertNotEqual(self.identity(number), old_identity)
        self.assertEqual(self.map.member(f"node-{number}").identity, self.identity(number))
        self.assertIsNone(self.status_of(number)["rolled_back"])
        self.assertEqual({self.get(key) for key in KEYS}, {b"acknowledged"})
        self.assert_settled()


class HealthyClusterTests(RollbackCase):
    def setUp(self) -> None:
        super().setUp()
        self.old = self.identity(2)
        self.copy = self.cluster.disks[2].copy()
        self.write()

    def test_a_snapshot_of_a_running_node(self) -> None:
        """The node rebuilds its replicas. After that, it restarts like any other node, and the
        cluster survives the loss of another one."""
        self.roll_back(2, self.copy)
        self.assert_rebuilt(2, self.old)
        self.assertTrue(self.cluster.nodes[2].events.after(0)[0].fields["rolled_back"])
        new = self.identity(2)
        self.cluster.crash(2)
        self.cluster.crash(1)
        self.restart(2)
        self.assertEqual(self.identity(2), new)
        self.assertEqual({self.get(key) for key in KEYS}, {b"acknowledged"})

    def test_all_nodes_were_down(self) -> None:
        """The evidence is on the disks of the others."""
        for number in (1, 2, 3):
            self.cluster.crash(number, kept=1000)
        self.roll_back(2, self.copy)
        self.cluster.start(1, 3)
        self.assert_rebuilt(2, self.old)

    def test_the_same_copy_again(self) -> None:
        """It belongs to a member that was replaced, so the node ends."""
        again = self.copy.copy()
        self.roll_back(2, self.copy)
        self.assert_rebuilt(2, self.old)
        self.roll_back(2, again)
        self.cluster.run(5.0)
        self.assertIsInstance(self.cluster.fatal_errors["node-2"], ConfigurationError)

    def test_a_copy_that_waited_to_be_replaced(self) -> None:
        """Its new identity has been used since, so it needs yet another one."""
        self.roll_back(2, self.copy)
        self.cluster.run(0.3)
        waiting, new = self.copy.copy(), self.identity(2)
        self.assertIsNotNone(read_rolled_back(waiting.synced))
        self.assert_rebuilt(2, self.old)
        self.roll_back(2, waiting)
        self.assert_rebuilt(2, new)

    def test_members_without_sync_histories(self) -> None:
        """Even without them, the heartbeats of leaders show what the node has lost."""
        self.patch(RollbackDetector, "_compare", lambda *_: None)
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.restart(2)
        self.copy = self.cluster.disks[2].copy()
        self.write()
        self.roll_back(2, self.copy)
        self.assert_rebuilt(2, self.old)

    def test_stopped_while_it_restarts(self) -> None:
        """The node stops, and goes on at its next start."""
        self.roll_back(2, self.copy)
        self.cluster.run(0.03)
        self.result(self.cluster.nodes[2].stopService())
        self.assertIsNotNone(read_rolled_back(self.copy.synced))
        self.cluster.crash(2)
        self.cluster.start_node(2)
        self.assert_rebuilt(2, self.old)

    def test_a_map_that_lags(self) -> None:
        """Another disk had its place for a moment. The node does not end before it can know the
        result of its own request (seed 310160)."""
        members = tuple(
            replace(each, identity="f" * 32) if each.name == "node-2" else each
            for each in self.map.members
        )
        maps, read_map = [self.map, *[replace(self.map, members=members)] * 8], Join._read_map

        async def lagging(join: Join, address: Address) -> Topology:
            topology = await read_map(join, address)
            return maps.pop(0) if maps else topology

        self.patch(Join, "_read_map", lagging)
        self.roll_back(2, self.copy)
        self.assert_rebuilt(2, self.old)

    def test_a_member_that_leaves(self) -> None:
        """It does not undo its decommission."""
        self.join(4)
        self.cluster.run(30.0)
        self.cluster.crash(2)
        self.ask("pause")
        self.ask("decommission", "node-2")
        self.cluster.run(1.0)
        self.roll_back(2, self.copy)
        self.cluster.run(5.0)
        self.result(self.cluster.client(1).change_map("resume"))
        self.cluster.run(30.0)
        self.assertIn("removed", str(self.cluster.fatal_errors.pop("node-2")))
        self.cluster.crash(2)
        self.assertEqual(self.names, ["node-1", "node-3", "node-4"])

    def test_crashes_are_no_rollbacks(self) -> None:
        """Nor is a directory that was copied while its node was down, and has not run since."""
        for number in (1, 2, 3, 2):
            self.client.put("under way", "value")
            self.cluster.run(0.002)
            self.cluster.crash(number)
            self.roll_back(number, self.cluster.disks[number].copy())
            self.cluster.run(3.0)
        self.assertEqual(self.identity(2), self.old)


class AwayTests(RollbackCase):
    """node-3 was away since before the copy of node-2. Only node-1 has the later writes."""

    def setUp(self) -> None:
        super().setUp()
        self.old = self.identity(2)
        self.copy = self.cluster.disks[2].copy()
        self.cluster.crash(3)
        self.write()

    def assert_nothing_is_served(self) -> None:
        client = self.cluster.client(timeout_seconds=3.0)
        for key in KEYS[:6]:
            self.assertRaises(KvtwistError, self.result, client.get(key))

    def test_the_witness_runs(self) -> None:
        """No write is lost."""
        self.roll_back(2, self.copy)
        self.cluster.start_node(3)
        self.assert_rebuilt(2, self.old)

    def test_the_witness_is_slow(self) -> None:
        """The other two wait for its answer before they vote."""
        self.cluster.crash(2)
        self.cluster.run(2.0)
        self.cluster.network.host(ip_of(1)).freeze()
        self.cluster.start_node(3)
        self.roll_back(2, self.copy)
        self.cluster.run(0.95)
        self.cluster.network.host(ip_of(1)).thaw()
        self.assert_rebuilt(2, self.old)

    def test_evidence_is_passed_on(self) -> None:
        """node-3 has met node-1 once. So it does not form a majority with the copy."""
        self.cluster.crash(2)
        self.cluster.start_node(3)
        self.cluster.run(0.2)
        self.cluster.crash(1)
        self.roll_back(2, self.copy)
        self.cluster.run(5.0)
        said = self.said()
        self.assertIn("node-2 has an old copy of its data", said["summary"]["text"])
        self.assertIn("node-3 has seen a later state", " ".join(said["notes"]))
        self.assertRegex(" ".join(said["notes"]), "start node-1 again.*kvcli salvage")
        report = check_view(self.copy.synced)
        self.assertEqual((report.is_old_copy, report.problems), (True, []))
        self.assert_nothing_is_served()
        self.cluster.start_node(1)
        self.assert_rebuilt(2, self.old)

    def test_nobody_has_evidence(self) -> None:
        """The copy and node-3 serve without the writes. When node-1 returns, that ends, and each
        side keeps its data."""
        self.cluster.crash(1)
        self.roll_back(2, self.copy)
        self.cluster.start_node(3)
        self.cluster.run(3.0)
        self.assertIsNone(self.get(KEYS[0]))
        for _ in range(3):
            self.write("after the rollback")
        self.cluster.start_node(1)
        self.cluster.run(30.0)
        self.assertEqual(self.status_of(1)["diverged"], ["node-2", "node-3"])
        self.assertEqual(self.status_of(3)["diverged"], ["node-1"])
        said = self.said()
        self.assertEqual((said["diverged"], said["summary"]["level"]), (True, "bad"))
        self.assertIn("node-1 has diverged from node-2 and node-3", said["summary"]["text"])
        self.assertIn("node-1 has seen a later state", " ".join(said["notes"]))
        self.assertNotIn("--replace", " ".join(said["notes"]))
        self.assertIn("diverged", self.cluster.nodes[1].trouble())
        self.assert_nothing_is_served()
        self.cluster.crash(1, kept=1000)
        self.cluster.crash(3, kept=1000)
        self.restart(3)
        self.assertTrue(self.said()["diverged"], "it is forgotten in a restart")
        for number, value in ((1, b"acknowledged"), (3, b"after the rollback")):
            found = salvaged_values(self.cluster.disks[number])
            self.assertEqual({found[key.encode()] for key in KEYS}, {value})
        error = self.assertRaises(ConfigurationError, salvaged_values, *self.cluster.disks.values())
        self.assertIn("Salvage them separately", str(error))


class OnlyCopyTests(RollbackCase):
    copies = 1
    partitions = 16

    def test_it_is_kept(self) -> None:
        """No other member has the partitions of the node, so it is not replaced."""
        copy, old = self.cluster.disks[2].copy(), self.identity(2)
        self.write()
        self.cluster.run(0.2)  # no Raft message tells the others, only the next node heartbeat
        self.roll_back(2, copy)
        self.cluster.run(REBUILD_SECONDS)
        self.assertEqual(self.cluster.nodes[1].cluster.founded().member("node-2").identity, old)
        self.assertIn("no majority without node-2", str(self.status_of(2)["waiting_for"]))
        self.assertIn("old copy", self.cluster.nodes[2].trouble())
        self.assertIn("kvcli salvage", self.said()["summary"]["more"])

    def test_it_serves_nothing(self) -> None:
        """It needs no vote to lead. It still waits until it has tried to reach the others."""
        copy, key = self.cluster.disks[2].copy(), self.cluster.key_of(2)
        self.put(key, "acknowledged")
        self.cluster.run(0.3)
        for number in (1, 3):
            self.cluster.network.host(ip_of(number)).freeze()
        self.roll_back(2, copy)
        self.assertRaises(
            KvtwistError, self.result, self.cluster.client(2, timeout_seconds=0.8).get(key)
        )
