"""Requests for another map that no correct program sends."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from kvtwist.core.cluster import meta
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.members import MISSING_MAX
from kvtwist.errors import Refused
from kvtwist.node.controller import gossip
from kvtwist.node.controller.gossip import Report
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.wire.commands import ReadTopology
from tests.inside import controller_of, partitions_of
from tests.node.controller.test_membership import SETTLING_SECONDS, MembershipCase

IDENTITY = "ab" * 16
ADDRESS = "10.0.0.99:8001"
LONG = "9" * 5000
REQUESTS = (
    ("join", "two words", IDENTITY, ADDRESS, ""),
    ("join", "", IDENTITY, ADDRESS, ""),
    ("join", "node-9", IDENTITY, "no address", ""),
    ("join", "node-9", "", ADDRESS, ""),
    ("join", "node-9", "x" * 50_000, ADDRESS, ""),
    ("join", "node-9", f"{1:032x}", ADDRESS, ""),  # the identity of node-1
    ("set", "replicas", LONG),
    ("move", LONG, "node-1", "node-2"),
    ("move", "0", "node-1", "nobody"),
    ("remove",),
    ("",),
)


class InvalidRequestTests(MembershipCase):
    def test_refused(self) -> None:
        """Each invalid request gets an error, and no node stops."""
        for request in REQUESTS:
            with self.assertRaises(Refused):
                self.ask(*request)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.ask("pause")
        self.cluster.run(1.0)
        self.assertTrue(self.map.is_paused)

    def test_members_that_never_come(self) -> None:
        """Made-up members do not fill the map."""
        with self.assertRaises(Refused) as refused:
            for number in range(100):
                self.ask(
                    "join", f"ghost-{number}", f"{number + 100:032x}", f"10.0.1.{number}:1", ""
                )
        self.assertIn("are silent: start them", str(refused.exception))
        self.assertLessEqual(len(self.names), 3 + MISSING_MAX + 1)
        for node in self.cluster.nodes.values():
            self.assertEqual(node.trouble(), "")
        self.ask("decommission", *(name for name in self.names if name.startswith("ghost")))
        self.cluster.run(2.0)
        self.assertEqual(self.names, ["node-1", "node-2", "node-3"])

    def test_a_new_member_is_not_silent_for_long(self) -> None:
        """Its silence begins when it joins, not when the other nodes started."""
        self.cluster.run(20.0)
        self.ask("join", "node-9", IDENTITY, ADDRESS, "")
        self.cluster.run(2.0)
        for node in self.cluster.nodes.values():
            partitions: Any = partitions_of(node)
            seconds = partitions._host._liveness.silent_ticks("node-9") * TICK_SECONDS
            self.assertGreater(seconds, 1.0)
            self.assertLess(seconds, 3.0)


class OtherClusterTests(MembershipCase):
    def test_the_map_of_another_cluster(self) -> None:
        """A member that hands on the map of another cluster stops no other member."""
        faulty = self.cluster.nodes[1].cluster
        members = (replace(self.map.members[0], identity=IDENTITY),)
        bootstrap = replace(self.map.bootstrap_record, members=members)
        faulty.saved = replace(self.map, bootstrap_record=bootstrap, epoch=9, members=members)
        self.cluster.run(3.0)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.assertEqual(self.cluster.nodes[2].cluster.founded(), self.map)


class WrongReportTests(MembershipCase):
    def test_a_member_without_replicas(self) -> None:
        """What a member reports on the replicas of others deletes none of them."""
        groups = self.map.groups
        self.join(4)
        self.cluster.run(1.0)
        report = Report(
            reached=tuple((id, generation) for id in groups for generation in range(1, 20)),
            stopped=tuple((id, 1) for id in groups),
        )
        controller: Any = controller_of(self.cluster.nodes[4])
        controller._report = lambda: report
        self.cluster.run(5.0)
        self.assertEqual(controller._gossip._own_report, report)
        self.assertEqual(self.map.groups, groups)
        others: Any = controller_of(self.cluster.nodes[1])
        self.assertEqual(others._gossip.reports["node-4"], Report())

    def test_a_right_report(self) -> None:
        """A member's report on its own replica arrives at once."""
        id, row = next(iter(self.map.groups.items()))
        sender: Any = controller_of(self.cluster.nodes[1])
        receiver: Any = controller_of(self.cluster.nodes[2])
        self.cluster.run(0.22)  # no regular gossip is due now
        report = Report(stopped=((id, row.replica_of("node-1") or 0),))
        sender._gossip.report(report)
        self.cluster.run(0.01)
        self.assertEqual(receiver._gossip.reports["node-1"], report)

    def test_large_boxes(self) -> None:
        """A node accepts large boxes only from members that have replicas."""
        self.join(4)
        self.cluster.run(1.0)
        others: Any = partitions_of(self.cluster.nodes[1])
        (connection, *_) = others._transport._peers["node-4"].connections
        self.assertFalse(others._transport.accepts_large_boxes(connection))
        self.cluster.run(SETTLING_SECONDS)
        self.assertTrue(others._transport.accepts_large_boxes(connection))


class ReadTests(MembershipCase):
    def test_many_reads(self) -> None:
        """A node encodes its map once, however often it is asked for it."""
        encoded: list[Topology] = []

        def encode(topology: Topology) -> bytes:
            encoded.append(topology)
            return meta.encode(topology)

        self.patch(gossip, "encode", encode)
        address = self.cluster.nodes[1].cluster.me.address
        self.result(self.client.ask(address, ReadTopology, {}))
        self.ask("pause")
        self.cluster.run(1.0)
        for _ in range(20):
            answer = self.result(self.client.ask(address, ReadTopology, {}))
        saved = self.cluster.nodes[1].cluster.saved
        self.assertEqual(meta.decode(answer["topology"], answer["epoch"]), saved)
        self.assertEqual([each.is_paused for each in encoded if each is saved], [True])
