"""The member that a node asks about a partition."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.node.requests.leader_cache import LeaderCache


class FakePartitions:
    """The leaders that this node knows.

    :ivar local_leader: the leader that the local replica knows; ``None`` if there is no local
        replica.
    """

    def __init__(self) -> None:
        self.local_leader: str | None = None
        self.silent: set[str] = set()

    def leader(self, number: int) -> str | None:
        return self.local_leader

    def is_alive(self, name: str) -> bool:
        return name not in self.silent


class LeaderCacheTests(SynchronousTestCase):
    def setUp(self) -> None:
        members = tuple(
            Member(f"node-{number}", f"{number:032x}", Address("10.0.0.1", 8000 + number))
            for number in range(1, 6)
        )
        settings = ClusterSettings(partitions=8, durable=True)
        topology = BootstrapRecord(members, settings).topology()
        self.partitions = FakePartitions()
        self.topology = topology
        self.row = [each.name for each in topology.replicas(0)]
        self.other_member = next(each.name for each in members if each.name not in self.row)
        self.leaders = LeaderCache(
            self.other_member, topology, self.partitions, self.partitions.is_alive
        )

    def leader_of(self, *excluded: str) -> str | None:
        member = self.leaders.leader_of(0, excluded)
        return member.name if member is not None else None

    def test_the_local_replica_knows_best(self) -> None:
        """The local replica counts for more than the answers of other nodes."""
        self.partitions.local_leader = self.row[1]
        self.leaders.learn(0, self.row[2])
        self.assertEqual(self.leader_of(), self.row[1])
        self.partitions.local_leader = ""
        self.assertIsNone(self.leader_of())

    def test_an_election_is_waited_for(self) -> None:
        """When the leader is silent, or has lost the leadership, no other node is asked before a
        new leader is known."""
        self.partitions.local_leader = self.row[1]
        self.assertIsNone(self.leader_of(self.row[1]))
        self.partitions.silent = {self.row[1]}
        self.assertIsNone(self.leader_of())

    def test_without_a_replica(self) -> None:
        """Without a local replica, the order is: the member that another node has named, the owner,
        the other replicas. Silent members are skipped."""
        self.assertEqual(self.leader_of(), self.row[0])
        self.partitions.silent = {self.row[0]}
        self.assertEqual(self.leader_of(), self.row[1])
        self.assertEqual(self.leader_of(self.row[1]), self.row[2])
        self.partitions.silent = set()
        self.leaders.learn(0, self.row[2])
        self.assertEqual(self.leader_of(), self.row[2])
        self.partitions.silent = {self.row[2]}
        self.assertEqual(self.leader_of(), self.row[0])
        self.partitions.silent = set(self.row)
        self.assertIsNone(self.leader_of())

    def test_the_local_replica_has_stopped(self) -> None:
        """A node whose replica has stopped asks itself last. If no other node is left, its answer
        explains what has happened."""
        me, *others = self.row
        leaders = LeaderCache(me, self.topology, self.partitions, self.partitions.is_alive)
        leaders.learn(0, me)
        asked: list[str] = []
        while (member := leaders.leader_of(0, asked)) is not None:
            asked.append(member.name)
        self.assertEqual(asked, [*others, me])

    def test_an_impossible_leader(self) -> None:
        """A member without a replica, or an unknown name, is never taken for the leader."""
        for name in (self.other_member, "nobody", ""):
            self.leaders.learn(0, self.row[2])
            self.leaders.learn(0, name)
            self.assertEqual(self.leader_of(), self.row[0])
