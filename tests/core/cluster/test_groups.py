"""The Raft groups of a new cluster: every founder must compute the same."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.cluster_version import FLOOR_VERSION
from kvtwist.core.cluster.groups import (
    META,
    VOTER,
    WantedReplica,
    first_group,
    group_of,
    partition_of_group,
)
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Topology
from tests.core.controller.planned_cluster import new_member


def topology(size: int, replicas: int = 3, partitions: int = 16) -> Topology:
    members = tuple(map(new_member, range(1, size + 1)))
    settings = ClusterSettings(partitions=partitions, replicas=replicas, durable=True)
    return replace(BootstrapRecord(members, settings).topology(), cluster_version=FLOOR_VERSION)


class GroupTests(SynchronousTestCase):
    def test_ids_are_fixed(self) -> None:
        """The ids are the same in all releases, because they are on disks and in messages."""
        self.assertEqual((META, group_of(0), group_of(63)), (1, 2, 65))
        self.assertEqual([partition_of_group(each) for each in (1, 2, 65)], [None, 0, 63])

    def test_every_partition_is_a_group(self) -> None:
        """Replica 1 of a partition is at its owner. The others follow in the order of the row."""
        map_of = topology(5)
        groups = map_of.groups
        self.assertEqual(sorted(groups), list(range(1, 18)))
        for number, row in enumerate(map_of.placement.replicas):
            group = groups[group_of(number)]
            self.assertEqual((group.id, group.members, group.owner), (number + 2, row, row[0]))
            self.assertEqual([group.replica_of(name) for name in row], [1, 2, 3])
            self.assertEqual(group.voters, (1, 2, 3))

    def test_more_replicas_than_members(self) -> None:
        """With too few members, every member has a replica."""
        groups = topology(2, replicas=3).groups
        self.assertEqual(groups[group_of(0)].voters, (1, 2))
        groups = topology(1, replicas=64).groups
        self.assertEqual(groups[group_of(0)].voters, (1,))

    def test_unknown_replicas(self) -> None:
        """An unknown replica id belongs to no member (R11)."""
        group = first_group(7, ("a", "b"))
        self.assertEqual([group.member_of(each) for each in (1, 2)], ["a", "b"])
        for number in (-2, -1, 0, 3, 1 << 63):
            self.assertIsNone(group.member_of(number))
        self.assertIsNone(group.replica_of("c"))

    def test_ids_after_a_move(self) -> None:
        """A replica's id is not its place in the row: after a move they differ."""
        first = first_group(7, ("a", "b", "c"))
        moved = replace(first, replicas=(*first.replicas[1:], WantedReplica(4, "d", VOTER)))
        self.assertEqual([moved.replica_of(name) for name in "abcd"], [None, 2, 3, 4])
        self.assertEqual([moved.member_of(each) for each in range(1, 5)], [None, "b", "c", "d"])
        self.assertEqual((moved.owner, moved.voters), ("b", (2, 3, 4)))

    def test_voters_of_the_meta_group(self) -> None:
        """The first members by name are voters: one, three or five. Four would survive no more
        failures than three. Other members have no replica."""
        for size, voters in ((1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)):
            map_of = topology(size)
            group = map_of.groups[META]
            names = tuple(member.name for member in map_of.members)
            self.assertEqual(group.members, names[:voters])
            self.assertEqual(group.voters, tuple(range(1, voters + 1)))

    def test_lost_before_it_had_data(self) -> None:
        """The only replica of a partition moves, and the disk of the new one is lost before it has
        data. The old one still serves, so the partition still has an owner."""
        moving = first_group(7, ("a",)).with_voter("b", before=1).without_voter(1)
        self.assertEqual(moving.members, ("b",))
        lost = [
            each._replace(member=None) if each.member == "b" else each for each in moving.replicas
        ]
        self.assertEqual(replace(moving, replicas=tuple(lost)).owner, "a")
