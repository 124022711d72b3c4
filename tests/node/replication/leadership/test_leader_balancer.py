"""Leaderships go to the owner when it is stable, and to other members when a node stops."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace
from typing import Any, cast

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import Group, first_group
from kvtwist.core.controller.succession import STABLE_TICKS, Facts
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.leadership.leader_balancer import HANDOVERS_MAX, LeaderBalancer


class FakeReplica:
    """Notes to whom it hands the leadership."""

    followers = SimpleNamespace(is_copying=False, is_unreadable=False)

    def __init__(self, closest: tuple[int, ...] = (1, 3), refuses: tuple[int, ...] = ()) -> None:
        self.to: list[int] = []
        self.closest = closest
        self.refuses = refuses

    def hand_over(self, to: int) -> bool:
        self.to.append(to)
        return to not in self.refuses

    def ask_for_election(self, to: int) -> None:
        self.to.append(to)


class LeaderBalancerTests(SynchronousTestCase):
    """The balancer of node-2. Node-1 is the owner."""

    def setUp(self) -> None:
        self.ticks = {}
        self.group = first_group(2, ("node-1", "node-2", "node-3"))
        self.events = NodeEvents(Clock(), "node-2", lambda: 0.0)
        self.balancer = LeaderBalancer(self.facts, self.events)

    def facts(self, group, replica):
        return Facts("node-2", [group.owner], replica.closest, self.ticks, {}, ())

    def looks(self, count: int, replica: FakeReplica, group: Group | None = None) -> None:
        for _ in range(count):
            self.balancer.balance([(group or self.group, cast(Replica, replica))])

    def test_the_owner_leads_when_it_is_steady(self) -> None:
        """The owner gets the leadership when it has been alive for a while, and not earlier."""
        replica = FakeReplica()
        self.ticks["node-1"] = STABLE_TICKS - 1
        self.looks(3, replica)
        self.assertEqual(replica.to, [])
        self.ticks["node-1"] = STABLE_TICKS
        self.looks(1, replica)
        self.assertEqual(replica.to, [1])

    def test_a_leader_that_replays_before_any_report_hands_over_to_the_owner(self) -> None:
        replica, self.ticks["node-1"] = FakeReplica(), STABLE_TICKS
        facts = replace(self.facts(self.group, replica), replays={"node-2": True})
        self.balancer = LeaderBalancer(lambda *_: facts, self.events)
        self.looks(1, replica)
        self.assertEqual(replica.to, [1])

    def test_failed_hand_overs_become_rare(self) -> None:
        """If the owner loses the leadership again and again, the next hand-over waits longer each
        time. Each hand-over stops writes for a moment."""
        replica = FakeReplica()
        self.ticks["node-1"] = 1000
        tries = []
        for look in range(600):
            before = len(replica.to)
            self.looks(1, replica)
            if len(replica.to) > before:
                tries.append(look)
        gaps = [later - earlier for earlier, later in pairwise(tries)]
        self.assertEqual(gaps[:6], [2, 4, 8, 16, 32, 64])
        self.assertEqual(set(gaps[6:]), {128})

    def test_a_few_at_a_time(self) -> None:
        """A node that returns gets only a few leaderships at a time."""
        self.ticks["node-1"] = 1000
        led = [(replace(self.group, id=at), FakeReplica()) for at in range(2, 40)]
        self.balancer.balance(cast(Any, led))
        self.assertEqual(sum(len(replica.to) for _, replica in led), HANDOVERS_MAX)
        self.balancer.balance(cast(Any, led))
        self.assertEqual(sum(len(replica.to) for _, replica in led), 2 * HANDOVERS_MAX)

    def test_the_owner_keeps_the_leadership(self) -> None:
        """The owner does not hand over what it owns."""
        replica = FakeReplica()
        self.ticks = dict.fromkeys(("node-1", "node-2", "node-3"), 1000)
        self.looks(5, replica, first_group(3, ("node-2", "node-1", "node-3")))
        self.assertEqual(replica.to, [])

    def test_a_lagging_owner_is_tried_again_soon(self) -> None:
        """R15: if the owner lags too far behind, the next attempt does not wait longer."""
        replica = FakeReplica(refuses=(1,))
        self.ticks["node-1"] = 1000
        self.looks(4, replica)
        self.assertEqual(replica.to, [1, 1, 1, 1])

    def test_hand_over_all(self) -> None:
        """T11, S2: a node that stops hands over to the live follower with the most complete log, or
        to the next one if that fails."""
        self.ticks["node-1"] = 1
        self.ticks["node-3"] = 1
        replica = FakeReplica(closest=(3, 1), refuses=(3,))
        self.balancer.hand_over_all([(self.group, cast(Replica, replica))], "stopping")
        self.assertEqual(replica.to, [3, 1])
        del self.ticks["node-3"]
        replica = FakeReplica(closest=(3, 1))
        self.balancer.hand_over_all([(self.group, cast(Replica, replica))], "stopping")
        self.assertEqual(replica.to, [1])

    def test_a_failed_leader_asks_each_voter_in_turn(self) -> None:
        self.ticks["node-3"] = 1
        replica = FakeReplica()
        for _ in range(3):
            self.balancer.ask_for_elections([(self.group, replica)])
        self.assertEqual(replica.to, [3, 1, 3])
