"""Nodes find out together which members are alive: on a simulated network, in virtual time."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import ExitStack
from itertools import pairwise, product

from kvtwist.client.connections.links import Links
from kvtwist.core.ring import partition_of
from kvtwist.core.swim import State
from kvtwist.node.membership.liveness import MemberView, NodeLiveness
from kvtwist.wire.commands import DescribeTopology
from kvtwist.wire.values import read_topology
from tests.cluster import ip_of
from tests.durable import DurableCase, DurableCluster
from tests.inside import partitions_of

ALIVE, SILENT, SUSPECT, DEAD = State


def liveness_of(cluster: DurableCluster, number: int) -> NodeLiveness:
    liveness = partitions_of(cluster.nodes[number])._host._liveness
    assert isinstance(liveness, NodeLiveness)
    return liveness


class LivenessCase(DurableCase):
    size = 3

    def view(self, viewer: int, number: int) -> MemberView:
        return liveness_of(self.cluster, viewer).view(f"node-{number}")

    def states(self, number: int) -> set[State]:
        """How the other running nodes see this one."""
        return {self.view(each, number).state for each in self.cluster.nodes if each != number}

    def assert_all_alive(self) -> None:
        for number in self.cluster.nodes:
            self.assertEqual(self.states(number), {ALIVE})
            for viewer in self.cluster.nodes.keys() - {number}:
                self.assertTrue(liveness_of(self.cluster, viewer).is_alive(f"node-{number}"))

    def assert_dies(self, number: int) -> None:
        """The node has just failed: it is silent, then suspect, then dead for all others."""
        self.cluster.run(0.6)
        for viewer in self.cluster.nodes.keys() - {number}:
            self.assertFalse(liveness_of(self.cluster, viewer).is_alive(f"node-{number}"))
        self.cluster.run(1.4)
        self.assertLessEqual(self.states(number), {SUSPECT, DEAD})
        self.cluster.run(8.0)
        self.assertEqual(self.states(number), {DEAD})


class ThreeMembersTests(LivenessCase):
    def test_killed(self) -> None:
        """A killed node is dead for all within 10 s. After its next start it is alive again."""
        self.cluster.crash(3)
        self.assert_dies(3)
        self.assertLessEqual({*self.view(1, 3).accusers}, {"node-1", "node-2"})
        self.assertGreater(self.view(1, 3).seconds, 1.0)
        self.cluster.start_node(3)
        self.cluster.run(3.0)
        self.assert_all_alive()

    def test_a_controller_trusts_no_verdict_from_before_its_pause(self):
        self.cluster.crash(3)
        self.assert_dies(3)
        liveness, host = liveness_of(self.cluster, 1), self.cluster.network.host(ip_of(1))
        self.assertEqual(liveness.dead(), {"node-3"})
        host.freeze()
        self.cluster.run(2.0)
        self.assertEqual(liveness.dead(), set())
        host.thaw()
        self.cluster.run(0.5)
        self.assertEqual(liveness.dead(), set())
        self.cluster.run(1.0)
        self.assertEqual(liveness.dead(), {"node-3"})

    def test_events(self) -> None:
        """Each node reports once that a member is silent, suspect and dead, and that it is not dead
        any more. A node in order reports nothing."""
        last = self.cluster.nodes[1].events.latest
        host = self.cluster.network.host(ip_of(3))
        host.freeze()
        self.cluster.run(10.0)
        host.thaw()
        self.cluster.run(3.0)
        events = self.cluster.nodes[1].events.after(last)
        told = [each for each in events if "member" in each.fields]
        kinds = ["silent", "suspect", "dead", "alive", "contradicted"]
        self.assertEqual([each.kind for each in told], kinds)
        self.assertEqual({each.fields["member"] for each in told}, {"node-3"})
        self.assertEqual({*told[2].fields["accusers"]}, {"node-1", "node-2"})

    def test_frozen(self) -> None:
        """A frozen node is dead for all within 10 s. When it continues, it is alive again, and has
        accused nobody (W7)."""
        host = self.cluster.network.host(ip_of(3))
        host.freeze()
        self.assert_dies(3)
        host.thaw()
        self.assertEqual({self.view(3, each).state for each in (1, 2)}, {ALIVE})
        self.cluster.run(3.0)
        self.assert_all_alive()

    def test_a_client_of_a_node_that_is_cut_off(self) -> None:
        """A client does not avoid the other members because one node suspects all of them."""
        network = self.cluster.network
        with network.cut(ip_of(1), ip_of(2)), network.cut(ip_of(1), ip_of(3)):
            self.cluster.run(3.0)
            asking = self.client.ask(self.cluster.addresses[0], DescribeTopology, {}, 1.0)
            seen = read_topology(self.result(asking))
        self.assertEqual(seen.suspects, {"node-2", "node-3"})
        self.assertEqual(seen.preferred_replicas(0), seen.replicas[0])

    def test_all_restart(self) -> None:
        """All nodes are killed, and start again: all are alive (W3)."""
        self.cluster.crash(3)
        self.cluster.run(10.0)
        self.cluster.crash(2)
        self.cluster.crash(1)
        self.cluster.start()
        self.cluster.run(5.0)
        self.assert_all_alive()


class FiveMembersTests(LivenessCase):
    size = 5

    def cut(self, islands: ExitStack, one: Iterable[int], other: Iterable[int]) -> None:
        for here, there in product(one, other):
            islands.enter_context(self.cluster.network.cut(ip_of(here), ip_of(there)))

    def test_killed(self) -> None:
        self.cluster.crash(5)
        self.assert_dies(5)

    def test_frozen(self) -> None:
        self.cluster.network.host(ip_of(5)).freeze()
        self.assert_dies(5)

    def test_a_new_client_avoids_a_suspect(self) -> None:
        """A client learns with its map that a member is suspect, and does not wait for it."""
        network, topology = self.cluster.network, self.cluster.nodes[1].cluster.founded()
        owner, *others = [int(each.name[-1]) for each in topology.replicas(0)]
        (asked, _) = sorted(self.cluster.nodes.keys() - {owner, *others})  # it knows no leader
        key = next(
            each for each in map(bytes, range(99)) if not partition_of(each, self.partitions)
        )
        network.host(ip_of(owner)).freeze()
        self.cluster.run(3.0)
        self.patch(Links, "draw", lambda links, members: members[0])
        began = network.clock.now
        self.result(self.cluster.client(asked).get(key))
        self.result(self.cluster.client(asked).get(key, consistency="stale"))
        self.assertLess(network.clock.now - began, 0.3)

    def test_islands(self) -> None:
        """W4: each half of a divided network takes the other one for dead. When the network heals,
        all are alive again."""
        with ExitStack() as islands:
            self.cut(islands, (1, 2), (3, 4, 5))
            self.cluster.run(30.0)
            self.assertEqual({self.view(3, each).state for each in (1, 2)}, {DEAD})
            self.assertEqual({self.view(1, each).state for each in (3, 4, 5)}, {DEAD})
        self.cluster.run(20.0)
        self.assert_all_alive()

    def test_one_slow_link(self) -> None:
        """W5: two nodes that do not hear each other accuse nobody, because others hear both."""
        with self.cluster.network.cut(ip_of(1), ip_of(2)):
            self.cluster.run(15.0)
            self.assertEqual(self.view(1, 2).state, SILENT)
            self.assertEqual({self.view(each, 2).state for each in (3, 4, 5)}, {ALIVE})

    def test_a_slow_node(self) -> None:
        """While one node runs for a tenth of the time, nobody is called dead."""
        host = self.cluster.network.host(ip_of(5))
        for _ in range(15):
            host.freeze()
            self.cluster.run(2.7)
            host.thaw()
            self.cluster.run(0.3)
            for number in self.cluster.nodes:
                self.assertNotIn(DEAD, self.states(number))


class IdleTests(LivenessCase):
    size = 5

    def test_members_send_together(self) -> None:
        """Idle members soon send their node heartbeats together, even if they started at different
        moments. Each member sends all its pings and gossip at one other moment."""
        self.result(self.client.close())  # it sends pings, too
        for number in range(1, self.size + 1):
            self.cluster.crash(number)
            self.cluster.start_node(number)
            self.cluster.run(1.037)
        self.cluster.run(20.0)
        network, times = self.cluster.network, []
        network.overhear = lambda transport, data: times.append(network.clock.now)
        self.cluster.run(10.0)
        pauses = sum(after - before > 0.005 for before, after in pairwise(times))
        self.assertLessEqual(round(pauses / 10), 5 + self.size)
        self.assert_all_alive()
