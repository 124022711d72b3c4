"""``kvcli cluster set leaders``."""

from dataclasses import replace
from unittest.mock import Mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster import meta
from kvtwist.core.cluster.cluster_version import Support
from kvtwist.core.controller.members import prefer_leaders
from kvtwist.core.controller.succession import Facts
from kvtwist.core.status.health import Verdict
from kvtwist.core.status.member_notes import notes
from kvtwist.errors import Refused
from kvtwist.node.controller.reconfiguration import Reconfiguration
from tests.cluster import ip_of
from tests.durable import DurableCase
from tests.inside import partitions_of


class PreferredLeaderTests(DurableCase):
    size = 3
    partitions = 4

    def setUp(self):
        super().setUp()
        self.cluster.run(5)  # the cluster version rises

    def prefer(self, place):
        self.result(self.client.change_map("set", "leaders", place))

    def leaders(self, after_seconds=8):
        self.cluster.run(after_seconds)
        return [each.name for each in self.result(self.client.topology()).leaders]

    def test_a_node_leads_while_it_is_healthy(self):
        spread = self.leaders()
        self.prefer("node:node-3")
        self.assertEqual({*self.leaders()}, {"node-3"})
        self.cluster.crash(3)
        for owner, leader in zip(spread, self.leaders(), strict=True):
            self.assertIn(owner, (leader, "node-3"))
        self.restart(3)
        self.assertEqual({*self.leaders()}, {"node-3"})
        self.prefer("spread")
        self.assertEqual(self.leaders(), spread)

    def delay(self, is_far):
        network = self.cluster.network
        self.patch(network, "delay_seconds", lambda *ends: 0.04 if is_far(ends) else 0.0005)
        self.cluster.run(2)

    def test_a_member_far_from_a_majority_gets_no_leadership(self):
        self.prefer("node:node-1")
        self.assertEqual({*self.leaders()}, {"node-1"})
        self.delay(lambda ends: ip_of(3) in ends)
        for place in ("node:node-3", "spread"):
            self.prefer(place)
            self.assertNotIn("node-3", self.leaders())
        self.prefer("node:node-1")
        self.leaders()
        self.prefer("node:node-3")
        self.delay(lambda _: True)  # for two pings
        self.delay(lambda ends: ip_of(3) in ends)
        self.assertNotIn("node-3", self.leaders())
        self.delay(lambda _: False)
        self.assertIn("node-3", self.leaders())

    def test_nor_while_the_near_follower_restarts(self):
        self.prefer("node:node-1")
        self.leaders()
        self.delay(lambda ends: ip_of(3) in ends)
        self.cluster.crash(2)
        self.prefer("node:node-3")
        self.cluster.run(3)
        self.restart(2)
        self.assertNotIn("node-3", self.leaders())

    def test_nor_from_a_leader_that_stops(self):
        self.prefer("node:node-1")
        self.leaders()
        self.delay(lambda ends: ip_of(2) in ends)
        self.result(self.cluster.nodes[1].stopService())
        self.assertEqual({*self.leaders()}, {"node-3"})

    def test_a_leader_that_stops_passes_over_a_slow_disk(self):
        self.prefer("node:node-1")
        self.leaders()
        partitions_of(self.cluster.nodes[1])._host.disk_speeds.slow_members = {"node-2"}
        self.result(self.cluster.nodes[1].stopService())
        self.assertEqual(partitions_of(self.cluster.nodes[3])._host.node_status().leads, 4)

    def test_status_names_the_distance(self):
        def said():
            self.leaders()
            return "".join(self.result(self.cluster.nodes[2].status())["notes"])

        self.prefer("node:node-1")
        self.leaders()
        self.delay(lambda ends: ip_of(3) in ends)
        self.prefer("node:node-3")
        self.assertIn("node-3 is too far from a majority to get leaderships from node-1", said())
        self.delay(lambda _: False)
        self.assertNotIn("too far", said())

    def test_nor_while_the_near_follower_is_slow(self):
        self.prefer("node:node-1")
        self.leaders()
        self.delay(lambda ends: ip_of(3) in ends)
        self.prefer("node:node-3")
        self.leaders()
        self.delay(lambda _: True)
        self.assertNotIn("node-3", self.leaders(3))

    def test_a_leader_that_has_become_distant_hands_over_soon(self):
        self.prefer("node:node-3")
        self.leaders()
        self.delay(lambda ends: ip_of(3) in ends)
        self.prefer("node:node-1")
        self.assertEqual({*self.leaders(3)}, {"node-1"})

    def test_members_at_equal_distances(self):
        self.delay(lambda _: True)
        self.prefer("node:node-3")
        self.assertEqual({*self.leaders()}, {"node-3"})

    def test_a_zone_shares_the_leaders(self):
        topology = self.cluster.nodes[1].cluster.founded()
        zones = zip(topology.members, "abb", strict=True)
        zoned = replace(topology, members=tuple(replace(each, zone=zone) for each, zone in zones))
        seen = Mock(supports={"node-2": Support(3)})
        after = meta.decode(meta.encode(prefer_leaders(zoned, "zone:b", seen)), 9)
        self.assertEqual({after.owner(number).name for number in range(4)}, {"node-2", "node-3"})
        with self.assertRaisesRegex(Refused, "version 4.*node-2"):
            prefer_leaders(replace(zoned, cluster_version=3), "zone:b", seen)
        self.assertRaises(Refused, prefer_leaders, replace(zoned, leaders="zone:c"), "zone:c", seen)
        for place in ("", "zone:", "zone:b", "node-1", "node:node-9"):
            self.assertRaises(Refused, self.prefer, place)

    def test_status_explains(self):
        self.prefer("node:node-3")
        self.cluster.run(1)
        known = self.result(self.client.topology())
        verdicts = [Verdict(0, ("node-1",)), Verdict(1, ("node-3",), leader="node-1")]
        [note] = notes(known, (), verdicts)
        self.assertRegex(note, "node:node-3.* no replica of partition 0 .* not lead partition 1")
        self.assertIn("no member", next(notes(replace(known, preferred="node:gone"), ())))


class LeavingLeaderTests(SynchronousTestCase):
    def test_it_hands_over_to_the_preferred_member(self):
        """Through the owner, the group would pause twice."""
        names = {1: "leaving", 2: "owner", 3: "preferred"}
        group = Mock(members=("owner", "preferred"), member_of=names.get)
        work = Mock(group=group, hand_over_tick=0)
        work.replica.followers.is_copying = False
        facts = Facts(
            "leaving", ("preferred", "owner"), [2, 3], {"owner": 1, "preferred": 1}, {}, ()
        )
        changing = Reconfiguration(Mock(), Mock(), lambda *_: facts)
        changing._hand_over(work, Mock(to=(2, 3)))
        work.replica.hand_over.assert_called_once_with(3)
