"""The planner brings replicas to the members that should have them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import LEAVING, META, NEW, VOTER, Group, first_group, group_of
from kvtwist.core.cluster.topology import ACTIVE, JOINING, LOST, Topology, place_groups
from kvtwist.core.controller.members import (
    change_setting,
    decommission,
    join,
    move,
    pause,
    recommission,
    remove,
    resume,
)
from kvtwist.core.controller.planner import next_map
from kvtwist.core.controller.rows import COPIES_MAX
from kvtwist.core.controller.seen import Seen
from kvtwist.errors import Refused
from tests.core.cluster.test_groups import topology
from tests.core.controller.planned_cluster import PlannedCluster, new_member, with_state
from tests.seeds import scaled

GROUP = group_of(0)
NAMES = [f"node-{number}" for number in range(1, 6)]

randomly = settings(deadline=None, max_examples=scaled(100))


def rows_of(map_of: Topology) -> dict[int, tuple[str, ...]]:
    """The members of each group."""
    return {id: group.members for id, group in map_of.groups.items()}


def target_of(map_of: Topology) -> dict[int, tuple[str, ...]]:
    """The members of each group, if the active members founded a new cluster."""
    members = map_of.on_ring(map_of.active_members)
    groups = place_groups(members, map_of.settings, map_of.replicas_in_force)
    return {id: group.members for id, group in groups.items()}


def replica_counts(map_of: Topology) -> Counter[str]:
    """How many replicas of partitions each member has, with those that must go."""
    rows = (row for id, row in map_of.groups.items() if id != META)
    return Counter(each.member or "" for row in rows for each in row.replicas)


def missing_replicas(map_of: Topology) -> int:
    """The number of replicas that the target has and the map has not."""
    rows = rows_of(map_of)
    return sum(len({*wanted} - {*rows[id]}) for id, wanted in target_of(map_of).items())


def state_after(map_of: Topology, seen: Seen, name: str) -> str | None:
    """The state of a member in the next map; ``None`` if the map has no such member."""
    after = next_map(map_of, seen) or map_of
    return {each.name: each.state for each in after.members}.get(name)


class MemberStateTests(SynchronousTestCase):
    """The state of a member changes without a request."""

    def test_alive(self) -> None:
        """A member that has come, or has come back, is active after ten seconds."""
        first = join(topology(4), new_member(5), Seen())
        for before, seconds, after in (
            (JOINING, 9.9, JOINING),
            (JOINING, 10, ACTIVE),
            (LOST, 9.9, LOST),
            (LOST, 10, ACTIVE),
        ):
            seen = Seen(alive_seconds={"node-5": seconds})
            found = state_after(with_state(first, "node-5", before), seen, "node-5")
            self.assertEqual(found, after, (before, seconds))

    def test_never_comes(self) -> None:
        """A node has asked to join, and is gone. It leaves when it has been dead for long."""
        first = join(topology(4), new_member(5), Seen())
        for seconds, dead, after in (
            (299, ["node-5"], JOINING),
            (300, [], JOINING),
            (300, ["node-5"], LEAVING),
        ):
            seen = Seen(silent_seconds={"node-5": seconds}, dead=dead)
            self.assertEqual(state_after(first, seen, "node-5"), after, (seconds, dead))

    def test_leaving(self) -> None:
        """A leaving member stays in the map while it has a replica, alive or silent."""
        empty = with_state(join(topology(4), new_member(5), Seen()), "node-5", LEAVING)
        full = with_state(topology(5), "node-5", LEAVING)
        for seen in (Seen(alive_seconds={"node-5": 900}), Seen(silent_seconds={"node-5": 900})):
            self.assertIsNone(state_after(empty, seen, "node-5"))
            self.assertEqual(state_after(full, seen, "node-5"), LEAVING)


class LostMemberTests(SynchronousTestCase):
    """A member is lost only if there is no doubt (R19)."""

    def assert_state(self, state: str, map_of: Topology, seen: Seen) -> None:
        self.assertEqual(state_after(map_of, seen, "node-5"), state)

    def seen(self, *silent: str, seconds: int = 300) -> Seen:
        """The silent members are dead."""
        return Seen(
            silent_seconds=dict.fromkeys(silent, seconds),
            dead=silent,
        )

    def test_lost(self) -> None:
        self.assert_state(LOST, topology(5), self.seen("node-5"))

    def test_time(self) -> None:
        """The time is a setting."""
        first = topology(5)
        self.assert_state(ACTIVE, first, self.seen("node-5", seconds=299))
        sooner = change_setting(first, "replace-after", 299)
        self.assert_state(LOST, sooner, self.seen("node-5", seconds=299))

    def test_others_hear_it(self) -> None:
        """It is silent for the controller, but not dead."""
        self.assert_state(ACTIVE, topology(5), replace(self.seen("node-5"), dead=()))

    def test_no_majority(self) -> None:
        """A partition needs the member for its majority."""
        first = topology(5)
        row = next(
            row for row in first.groups.values() if row.id != META and "node-5" in row.members
        )
        other = next(each.id for each in row.replicas if each.member != "node-5")
        seen = replace(self.seen("node-5"), stopped=[(row.id, other)])
        self.assert_state(ACTIVE, first, seen)

    def test_another_is_replaced(self) -> None:
        """The other one is lost, or its disk is."""
        first = with_state(topology(5), "node-4", LOST)
        self.assert_state(ACTIVE, first, self.seen("node-4", "node-5"))
        replacement = replace(new_member(4), identity="f" * 32)
        replaced = join(topology(5, partitions=1), replacement, self.seen("node-4"), True)
        self.assert_state(ACTIVE, replaced, self.seen("node-5"))

    def test_no_member_is_left_over(self) -> None:
        """Five replicas need all five members."""
        self.assert_state(ACTIVE, topology(5, replicas=5), self.seen("node-5"))

    def test_broken_network(self) -> None:
        """Two silent members are too many, unless there are six."""
        seen = self.seen("node-4", "node-5")
        self.assert_state(ACTIVE, topology(5, partitions=1), seen)
        first = topology(6, partitions=1)
        self.assertFalse({"node-4", "node-5"} <= {*first.groups[GROUP].members})
        after = next_map(first, seen)
        assert after is not None
        self.assertEqual([each.name for each in after.members if each.state == LOST], ["node-4"])

    def test_paused(self) -> None:
        self.assert_state(ACTIVE, pause(topology(5)), self.seen("node-5"))


class RepairTests(SynchronousTestCase):
    def cluster(self, size: int, partitions: int = 16) -> PlannedCluster:
        return PlannedCluster(topology(size, partitions=partitions))

    def test_nothing_to_do(self) -> None:
        for size in (1, 2, 3, 5, 7):
            self.assertIsNone(next_map(topology(size), Seen()))

    def test_stopped_replica(self) -> None:
        """Without a spare member, a stopped replica goes first. Then its member gets a new one."""
        for group in (GROUP, META):
            cluster = self.cluster(3)
            before = cluster.topology.groups[group]
            member = before.member_of(2)
            cluster.stopped.add((group, 2))
            cluster.plan()
            self.assertEqual([each.id for each in cluster.topology.groups[group].leaving], [2])
            after = cluster.settle().groups[group]
            self.assertEqual((after.members, after.voters), (before.members, (1, 3, 4)))
            self.assertEqual(after.member_of(4), member)

    def test_successor_first(self) -> None:
        """With a spare member, the row never wants fewer voters. In the end it is as before."""
        for group in (GROUP, META):
            cluster = self.cluster(4)
            before = cluster.topology.groups[group]
            cluster.stopped.add((group, 2))
            cluster.plan()
            row = cluster.topology.groups[group]
            self.assertEqual(([each.id for each in row.leaving], row.voters), ([2], (1, 3, 4)))
            self.assertNotIn(row.member_of(4), before.members)
            after = cluster.settle().groups[group]
            self.assertEqual((after.members, after.voters), (before.members, (1, 3, 5)))

    def test_stopped_during_its_move(self) -> None:
        """If the new replica stops, the old one stays: the move must not wait for ever."""
        first = topology(4, partitions=1)
        row = first.groups[GROUP]
        (target,) = {each.name for each in first.members} - {*row.members}
        moved = move(first, GROUP, row.members[0], target)
        after = next_map(moved, Seen(stopped=[(GROUP, 4)]))
        assert after is not None
        self.assertEqual({*after.groups[GROUP].members}, {*row.members})
        self.assertEqual([each.id for each in after.groups[GROUP].leaving], [4])

    def test_moved_to_a_stopped_replica(self) -> None:
        """A group with two voters gets back the one that runs."""
        first = topology(3)
        marked = next_map(first, Seen(stopped=[(GROUP, 2)]))
        assert marked is not None
        source, target = marked.groups[GROUP].members[0], first.groups[GROUP].members[1]
        after = next_map(move(marked, GROUP, source, target), Seen(stopped=[(GROUP, 2)]))
        assert after is not None
        self.assertEqual(after.groups[GROUP].voters, (1, 3))

    def test_stopped_without_majority(self) -> None:
        """A stopped replica stays if the others have no majority: it may run after a restart."""
        for size, stopped in ((1, [(GROUP, 1)]), (2, [(GROUP, 1)]), (3, [(GROUP, 1), (GROUP, 2)])):
            self.assertIsNone(next_map(topology(size), Seen(stopped=stopped)), size)

    def test_lost_member(self) -> None:
        """Other members get the replicas of a lost one. It gets its share again when it is back."""
        cluster = self.cluster(5)
        first = rows_of(cluster.topology)
        cluster.silence("node-2")
        cluster.wait(299)
        self.assertFalse(cluster.plan())
        cluster.wait(1)
        after = cluster.settle()
        self.assertEqual(after.member("node-2").state, LOST)
        self.assertEqual(rows_of(after), target_of(after))
        self.assertFalse(after.has_replicas("node-2"))
        cluster.wake("node-2")
        self.assertEqual(rows_of(cluster.settle()), first)

    def test_one_after_the_other(self) -> None:
        """Members may be lost for good one after the other, while enough remain."""
        cluster = self.cluster(6, partitions=4)
        for name in NAMES[:3]:
            cluster.silence(name)
            cluster.wait(300)
            after = cluster.settle()
            self.assertNotIn(name, after.active)
            self.assertEqual(rows_of(after), target_of(after))
        cluster.silence("node-4")
        cluster.wait(300)
        self.assertEqual(cluster.settle().active, ("node-4", "node-5", "node-6"))

    def test_lost_member_is_back(self) -> None:
        """A lost member keeps the replicas that its rows still list."""
        cluster = self.cluster(4, partitions=64)
        cluster.silence("node-2")
        cluster.wait(300)
        cluster.plan()
        self.assertEqual(cluster.topology.member("node-2").state, LOST)
        cluster.wake("node-2")
        cluster.settle()
        begun = 3 * COPIES_MAX
        self.assertEqual(cluster.copies.total(), 2 * begun)

    def test_removed_member(self) -> None:
        """A removed member is replaced at once, and then it is no member any more."""
        cluster = self.cluster(4)
        cluster.silence("node-2")
        cluster.topology = remove(cluster.topology, "node-2", cluster.seen)
        after = cluster.settle()
        self.assertEqual(after.active, ("node-1", "node-3", "node-4"))
        self.assertEqual(rows_of(after), target_of(after))

    def test_replaced_disk(self) -> None:
        """The new node gets the same share, with new replica ids (R11)."""
        cluster = self.cluster(3)
        first = cluster.topology
        cluster.silence("node-2")
        replacement = replace(new_member(2), identity="f" * 32)
        cluster.topology = join(first, replacement, cluster.seen, True)
        cluster.wake("node-2")
        after = cluster.settle()
        self.assertEqual(rows_of(after), rows_of(first))
        for id, row in after.groups.items():
            self.assertEqual(row.replica_of("node-2"), first.groups[id].next_replica)

    def test_disk_lost_during_a_change(self) -> None:
        """A voter that must stay loses its disk, while the group gets another one back. The group
        must not wait for the lost disk for ever."""
        cluster = self.cluster(4, partitions=1)
        row = cluster.topology.groups[META].without_voter(2).with_voter("node-2").without_voter(3)
        leaving = ["node-2", "node-3"]
        map_of = change_setting(cluster.topology.with_groups(row), "replicas", 1)
        cluster.silence("node-1")
        cluster.topology = decommission(map_of, leaving)
        replacement = replace(new_member(1), identity="f" * 32)
        cluster.topology = join(cluster.topology, replacement, cluster.seen, True)
        cluster.wake("node-1")
        after = cluster.settle()
        self.assertEqual(after.active, ("node-1", "node-4"))
        self.assertEqual(rows_of(after), target_of(after))

    def test_most_urgent_first(self) -> None:
        """Rows with fewer present voters get new ones before the others."""
        first = topology(3)
        short = {
            id: replace(row, replicas=row.replicas[: 1 if id == group_of(15) else 2])
            for id, row in first.groups.items()
            if id != META
        }
        after = next_map(first.with_groups(*short.values()), Seen())
        assert after is not None
        self.assertEqual(len(after.groups[group_of(15)].members), 3)
        self.assertEqual(after.groups[group_of(14)], short[group_of(14)])


class NewReplicaTests(SynchronousTestCase):
    """A replica moves to a free member, and something happens before that one has the data."""

    def setUp(self) -> None:
        first = topology(4, partitions=1)
        row = first.groups[GROUP]
        (self.free,) = {*first.active} - {*row.members}
        self.before, self.moved = row, row.with_voter(self.free).without_voter(3)
        self.cluster = PlannedCluster(first)
        self.cluster.topology = first.with_groups(self.moved)

    def row(self) -> Group:
        return self.cluster.topology.groups[GROUP]

    def test_silent(self) -> None:
        """After a minute, the old replica takes its place again."""
        self.cluster.silence(self.free)
        self.cluster.wait(60)
        self.assertFalse(self.cluster.plan())
        self.cluster.wait(1)
        self.assertTrue(self.cluster.plan())
        self.assertEqual(self.row().voters, self.before.voters)
        self.assertEqual([each.member for each in self.row().leaving], [self.free])

    def test_stopped(self) -> None:
        """The old replica takes its place again at once."""
        self.cluster.stopped.add((GROUP, 4))
        self.assertTrue(self.cluster.plan())
        self.assertEqual(self.row().voters, self.before.voters)

    def test_removed(self) -> None:
        """The new member is gone for good, and the old replica has stopped. The new replica is
        given up, so that the old member can get another one."""
        self.cluster.stopped.add((GROUP, 3))
        self.cluster.silence(self.free)
        self.cluster.topology = remove(self.cluster.topology, self.free, self.cluster.seen)
        after = self.cluster.settle()
        self.assertEqual({*after.groups[GROUP].members}, {*self.before.members})
        self.assertNotIn(self.free, [each.name for each in after.members])

    def test_never_a_voter(self) -> None:
        """A replica that must go before it has ever voted is no part of the majority."""
        map_of = topology(3, partitions=1)
        for number in (4, 5):
            map_of = join(map_of, new_member(number), Seen())
            map_of = with_state(map_of, f"node-{number}", ACTIVE)
        row = map_of.groups[GROUP].with_voter("node-4").with_voter("node-5").without_voter(5)
        cluster = PlannedCluster(map_of)
        for name in ("node-2", "node-4", "node-5"):
            cluster.silence(name)
        map_of = decommission(map_of.with_groups(row), ["node-2", "node-5"])
        cluster.topology = map_of
        other_disk = replace(new_member(4), identity="f" * 32)
        cluster.topology = join(map_of, other_disk, cluster.seen, replaces=True)
        cluster.wake("node-4")
        after = cluster.settle()
        self.assertEqual(sorted(after.groups[GROUP].members), ["node-1", "node-3", "node-4"])
        self.assertEqual(len(after.members), 3)

    def test_leaving(self) -> None:
        """If the new member is to leave, the copy still comes to its end."""
        joined = join(self.cluster.topology, new_member(5), self.cluster.seen)
        self.cluster.topology = decommission(with_state(joined, "node-5", ACTIVE), [self.free])
        self.cluster.plan()
        self.assertEqual(self.row(), self.moved)
        self.assertFalse(self.cluster.settle().has_replicas(self.free))


class ReplicaNumberTests(SynchronousTestCase):
    def test_odd(self) -> None:
        """A second member gets no data, because two voters are weaker than one. A third one changes
        that."""
        cluster = PlannedCluster(topology(1))
        cluster.topology = join(cluster.topology, new_member(2), cluster.seen)
        after = cluster.settle()
        self.assertEqual((after.active, after.replicas_in_force), (("node-1", "node-2"), 1))
        self.assertEqual({len(row) for row in rows_of(after).values()}, {1})
        cluster.topology = join(cluster.topology, new_member(3), cluster.seen)
        after = cluster.settle()
        self.assertEqual(after.replicas_in_force, 3)
        self.assertEqual({len(row) for row in rows_of(after).values()}, {3})

    def test_wanted(self) -> None:
        """An even number is used if it is the wanted one."""
        cluster = PlannedCluster(topology(5, partitions=4))
        for number in (4, 2, 5, 1):
            cluster.topology = change_setting(cluster.topology, "replicas", number)
            after = cluster.settle()
            lengths = {len(row) for id, row in rows_of(after).items() if id != META}
            self.assertEqual((after.replicas_in_force, lengths), (number, {number}))


class MoveTests(SynchronousTestCase):
    def test_numbers(self) -> None:
        """A join copies little more than the new member's share, and most of it to that member."""
        for partitions, size in ((16, 3), *((64, size) for size in range(3, 12))):
            cluster = PlannedCluster(topology(size, partitions=partitions))
            name = f"node-{size + 1}"
            cluster.topology = join(cluster.topology, new_member(size + 1), cluster.seen)
            held = cluster.settle().placement.held(name)
            copies = cluster.copies.total() - cluster.copies[META]
            share = partitions * 3 / (size + 1)
            self.assertLess(copies, (1.25 if partitions == 16 else 1.2) * share, (partitions, size))
            self.assertGreater(held, 0.8 * copies, (partitions, size))

    def test_load(self) -> None:
        """Meanwhile, no member has a quarter more replicas than before or after."""
        for size in range(4, 12):
            peak = Counter[str]()

            def check(_: Topology, after: Topology, peak: Counter[str] = peak) -> None:
                peak |= replica_counts(after)

            cluster = PlannedCluster(topology(size, partitions=64), check)
            before = replica_counts(cluster.topology)
            joined = join(cluster.topology, new_member(size + 1), cluster.seen)
            cluster.topology = decommission(joined, ["node-2"])
            highest = before | replica_counts(cluster.settle())
            self.assertEqual({*peak}, {*highest})
            for name, count in peak.items():
                self.assertLess(count, 1.25 * highest[name], (size, name))

    def test_pace(self) -> None:
        """No more copies begin before others have ended, or their groups cannot go on."""
        cluster = PlannedCluster(topology(4))
        cluster.topology = decommission(cluster.topology, ["node-2"])
        self.assertTrue(cluster.plan())
        self.assertFalse(cluster.plan())
        for row in cluster.topology.groups.values():
            if row.is_under_way and row.id != META:
                cluster.stopped |= {
                    (row.id, each.id) for each in row.replicas if each.role == VOTER
                }
        self.assertTrue(cluster.plan())

    def test_two_joins(self) -> None:
        """Members that join within ten seconds get their replicas in one move."""
        cluster = PlannedCluster(topology(3, partitions=64))
        cluster.topology = join(cluster.topology, new_member(4), cluster.seen)
        cluster.wait(9)
        cluster.topology = join(cluster.topology, new_member(5), cluster.seen)
        after = with_state(with_state(cluster.topology, "node-4", ACTIVE), "node-5", ACTIVE)
        needed = missing_replicas(after)
        cluster.settle()
        self.assertEqual(cluster.copies.total(), needed)

    def test_waits_for_silent_members(self) -> None:
        """No replica moves while a row lacks a voter."""
        cluster = PlannedCluster(topology(5))
        cluster.topology = join(cluster.topology, new_member(6), cluster.seen)
        cluster.silence("node-1")
        cluster.wait(100)
        cluster.settle()
        self.assertEqual(cluster.copies.total(), 0)

    def test_target_is_silent(self) -> None:
        """A leaving member does not wait for a silent one. All others take its place."""
        cluster = PlannedCluster(topology(6, partitions=64))
        cluster.silence("node-1")
        cluster.topology = decommission(cluster.topology, ["node-2"])
        after = cluster.settle()
        self.assertEqual(after.active, ("node-1", "node-3", "node-4", "node-5", "node-6"))
        target = target_of(after)
        others = {name for id, row in rows_of(after).items() for name in {*row} - {*target[id]}}
        self.assertEqual(others, {"node-3", "node-4", "node-5", "node-6"})

    def test_waits_for_stopped_replicas(self) -> None:
        first = with_state(join(topology(3), new_member(4), Seen()), "node-4", ACTIVE)
        after = next_map(first, Seen(stopped=[(GROUP, 1)]))
        assert after is not None
        begun = [id for id, row in after.groups.items() if row.is_under_way]
        self.assertEqual(begun, [GROUP])

    def test_new_owner(self) -> None:
        """If only the owner differs, no data moves, and the generation stays."""
        first = topology(3, partitions=1)
        row = first.groups[GROUP]
        turned = replace(row, replicas=(*row.replicas[1:], row.replicas[0]))
        self.assertEqual(next_map(first.with_groups(turned), Seen()), first)

    def test_paused(self) -> None:
        """A pause lets changes end that have begun, and begins none."""
        cluster = PlannedCluster(topology(4))
        cluster.topology = decommission(cluster.topology, ["node-2"])
        cluster.plan()
        cluster.topology = pause(cluster.topology)
        self.assertTrue(any(row.is_under_way for row in cluster.topology.groups.values()))
        after = cluster.settle()
        self.assertFalse(any(row.is_under_way for row in after.groups.values()))
        self.assertTrue(after.has_replicas("node-2"))
        cluster.topology = resume(after)
        self.assertFalse(cluster.settle().has_replicas("node-2"))


class ZoneTests(SynchronousTestCase):
    """Replicas of one partition are in different zones."""

    def test_all_moves(self) -> None:
        """Nine members get zones, and one after the other joins. While replicas move, no two of a
        partition come into one zone."""

        def zones_of(map_of: Topology, names: Iterable[str]) -> Counter[str]:
            return Counter(map_of.member(name).zone for name in names)

        def check(before: Topology, after: Topology) -> None:
            for id, row in after.groups.items():
                most = max(zones_of(before, before.groups[id].members).values())
                self.assertLessEqual(max(zones_of(after, row.members).values()), most)

        map_of = topology(9, 3, 16)
        zones = (replace(each, zone="abc"[at % 3]) for at, each in enumerate(map_of.members))
        cluster = PlannedCluster(replace(map_of, members=tuple(zones)), check)
        for number in range(10, 13):
            after = cluster.settle()
            for id, row in after.groups.items():
                most = 2 if id == META else 1  # the meta group has five voters
                self.assertEqual(max(zones_of(after, row.members).values()), most, id)
            newcomer = replace(new_member(number), zone="abc"[number % 3])
            cluster.topology = join(after, newcomer, cluster.seen)


class AnyClusterTests(SynchronousTestCase):
    """Properties of all plans."""

    @randomly
    @given(st.integers(1, 12), st.integers(1, 5), st.integers(0, 4), st.randoms())
    def test_any_map(self, size: int, replicas: int, exponent: int, random: Random) -> None:
        """Whatever a legal map looks like, the plan ends at the target. It makes as many copies as
        replicas are missing, and no row has fewer voters than before or than it should."""
        first = with_zones(topology(size, replicas, 1 << exponent), random)
        names = [*first.active]
        rows = []
        for id in first.groups:
            row = random.sample(names, random.randint(1, min(size, 5)))
            rows.append(first_group(id, row))
        first = first.with_groups(*rows)
        needed, target = missing_replicas(first), target_of(first)

        def check(before: Topology, after: Topology) -> None:
            for id, row in after.groups.items():
                voters = len(row.voters)
                self.assertGreaterEqual(voters, min(len(before.groups[id].voters), len(target[id])))
                new = sum(each.role == NEW for each in row.replicas)
                old = len(row.replicas) - new
                self.assertLessEqual(new, max(1, voters - old))
            received = Counter(
                each.member
                for row in after.groups.values()
                for each in row.replicas
                if each.role == NEW
            )
            self.assertLessEqual(max(received.values(), default=0), COPIES_MAX)

        cluster = PlannedCluster(first, check)
        self.assertEqual(rows_of(cluster.settle()), target)
        self.assertEqual(cluster.copies.total(), needed)

    @randomly
    @given(st.integers(1, 8), st.integers(1, 5), st.integers(0, 3), st.randoms())
    def test_any_story(self, size: int, replicas: int, exponent: int, random: Random) -> None:
        """Whatever happens to a cluster, the plan ends at the target when all members are alive."""
        cluster = PlannedCluster(with_zones(topology(size, replicas, 1 << exponent), random))
        members: dict[tuple[int, int], str | None] = {}
        for _ in range(random.randint(0, 20)):
            disturb(cluster, random)
            cluster.wait(random.choice((1, 5, 30, 400)))
            for _ in range(random.randint(0, 4)):
                cluster.reach(id for id in cluster.voters if random.random() < 0.5)
                cluster.plan()
                self.check_map(cluster, members)
        cluster.wake()
        cluster.stopped.clear()
        cluster.settle()  # full disks must not make replicas move to and fro
        cluster.full.clear()
        after = cluster.settle()
        self.assertEqual({each.state for each in after.members}, {ACTIVE})
        if after.replicas_in_force > 1 or after.replicas_wanted == 1:
            self.assertEqual(rows_of(after), target_of(after))
        self.assertFalse(any(row.is_under_way for row in after.groups.values()))

    def check_map(
        self, cluster: PlannedCluster, members: dict[tuple[int, int], str | None]
    ) -> None:
        """What must hold at all times.

        :param members: the member of each replica that there ever was, as far as it is known.
        """
        map_of = cluster.topology
        self.assertGreaterEqual(len(map_of.active), map_of.replicas_in_force)
        for id, row in map_of.groups.items():
            ids = {each.id for each in row.replicas}
            self.assertTrue(row.voters, "a row wants no voter")
            self.assertLessEqual(cluster.voters[id], ids, "the map forgot a voter (M5)")
            holders = [each.member for each in row.replicas if each.member is not None]
            self.assertEqual(len({*holders}), len(holders), "a member has two replicas")
            for each in row.replicas:
                before = members.setdefault((id, each.id), each.member)
                self.assertIn(each.member, (before, None), "a replica id was used twice (M2)")


def with_zones(map_of: Topology, random: Random) -> Topology:
    """The map with members in some of three zones, or in none."""
    members = (replace(each, zone=random.choice(("", "a", "b", "c"))) for each in map_of.members)
    return replace(map_of, members=tuple(members)) if random.random() < 0.5 else map_of


def disturb(cluster: PlannedCluster, random: Random) -> None:
    """Let something happen to a member or a replica, or send a request."""
    map_of, seen = cluster.topology, cluster.seen
    names = [each.name for each in map_of.members]
    name, row = random.choice(names), random.choice([*map_of.groups.values()])
    node = replace(new_member(random.randint(1, 9)), identity=f"{random.getrandbits(128):032x}")
    event = random.choice(
        (
            partial(cluster.silence, name),
            partial(cluster.silence, name),
            cluster.wake,
            partial(cluster.stopped.add, (row.id, random.choice(row.replicas).id)),
            cluster.stopped.clear,
            partial(cluster.full.add, name),
            cluster.full.clear,
            lambda: join(map_of, node, seen, random.random() < 0.5),
            lambda: join(map_of, node, seen, random.random() < 0.5),
            lambda: decommission(map_of, random.sample(names, random.randint(1, len(names)))),
            lambda: recommission(map_of, [name]),
            lambda: remove(map_of, name, seen),
            lambda: change_setting(map_of, "replicas", random.randint(1, 6)),
            lambda: with_zones(map_of, random),
        )
    )
    try:
        after = event()
    except Refused:
        return
    if isinstance(after, Topology) and cluster.has_controller:
        cluster.topology = after
        if any(each.identity == node.identity for each in after.members):
            cluster.wake(node.name)
