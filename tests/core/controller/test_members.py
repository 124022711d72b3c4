"""Requests to change the members or the settings of a cluster."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION, Support
from kvtwist.core.cluster.groups import LEAVING, NEW, VOTER, group_of
from kvtwist.core.cluster.topology import JOINING, LOST, BootstrapRecord, ClusterSettings, Topology
from kvtwist.core.controller.members import (
    change,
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
from kvtwist.core.controller.seen import Seen
from kvtwist.errors import Refused
from tests.core.cluster.test_groups import topology
from tests.core.controller.planned_cluster import new_member, with_state

GROUP = group_of(0)


def silent(*names: str) -> Seen:
    return Seen(silent_seconds=dict.fromkeys(names, 1))


def states(map_of: Topology) -> dict[str, str]:
    return {each.name: each.state for each in map_of.members}


class MembersTestCase(SynchronousTestCase):
    def assert_refused(self, text: str, request: Callable[..., object], *arguments: object) -> None:
        self.assertEqual(str(self.assertRaises(Refused, request, *arguments)), text)


class JoinTests(MembersTestCase):
    def test_join(self) -> None:
        """A new member has no replicas yet."""
        first = topology(3)
        joined = join(first, new_member(10), Seen())
        self.assertEqual([*states(joined)], ["node-1", "node-10", "node-2", "node-3"])
        self.assertEqual(joined.member("node-10").state, JOINING)
        self.assertEqual(joined.groups, first.groups)
        self.assertIs(join(joined, new_member(10), Seen()), joined)

    def test_repeated(self) -> None:
        """A node that sends its request twice is in the map once."""
        request = ["node-4", "4" * 32, "10.0.0.4:8001", ""]
        support = Support(CLUSTER_VERSION)
        joined = change(topology(3), "join", request, Seen(), support)
        again = change(joined, "join", request, Seen(), support)
        self.assertEqual([member.name for member in again.members].count("node-4"), 1)

    def test_replace_unknown(self) -> None:
        """A mistyped --id must not add a member, and leave the lost one in the map."""
        with self.assertRaises(Refused) as caught:
            join(topology(3), new_member(4), Seen(silent_seconds={"node-3": 9}), replaces=True)
        self.assertIn("node-4 is not a member", str(caught.exception))
        self.assertIn("(node-1, node-2 or node-3)", str(caught.exception))

    def test_replace_repeated(self) -> None:
        """The request of a replacement that has succeeded changes nothing."""
        other = replace(new_member(2), identity="f" * 32)
        after = join(topology(3), other, Seen(silent_seconds={"node-2": 9}), replaces=True)
        self.assertIs(join(after, other, Seen(), replaces=True), after)

    def test_name_in_use(self) -> None:
        """Two nodes cannot have one name."""
        other = replace(new_member(2), identity="f" * 32)
        self.assert_refused(
            "node-2 is a member and runs at 10.0.0.1:8002: choose another --id",
            *(join, topology(3), other, Seen()),
        )
        self.assert_refused(
            "node-2 is a member and is silent: start it with its own --data-dir or, if that disk "
            "is lost, with --replace",
            *(join, topology(3), other, silent("node-2")),
        )

    def test_in_memory(self) -> None:
        members = topology(3).members
        in_memory = BootstrapRecord(members, ClusterSettings(durable=False)).topology()
        self.assert_refused(
            "a cluster in memory keeps one replica of each key, and its members are fixed: "
            "bootstrap a new one",
            *(join, in_memory, new_member(4), Seen()),
        )


class ReplaceTests(MembersTestCase):
    def setUp(self) -> None:
        self.first = topology(4)
        self.replacement = replace(new_member(2), identity="f" * 32)

    def test_replace(self) -> None:
        """The replicas of the lost disk belong to no member any more. So the new node cannot vote
        for them (R11)."""
        after = join(self.first, self.replacement, silent("node-2"), True)
        self.assertEqual(after.member("node-2"), self.replacement)
        for id, row in after.groups.items():
            before = self.first.groups[id]
            self.assertIsNone(row.replica_of("node-2"))
            self.assertEqual(row.voters, before.voters)
            self.assertEqual({*row.members}, {*before.members} - {"node-2"})
        self.assertIs(join(after, self.replacement, Seen(), True), after)

    def test_zone(self) -> None:
        """The new node is in the zone of the old one, until it names another."""
        members = tuple(replace(each, zone="rack-1") for each in self.first.members)
        after = join(replace(self.first, members=members), self.replacement, silent("node-2"), True)
        self.assertEqual(after.member("node-2").zone, "rack-1")

    def test_not_active(self) -> None:
        """A member that was lost or leaving begins again as a joining one."""
        for state in (JOINING, LEAVING, LOST):
            before = with_state(self.first, "node-2", state)
            after = join(before, self.replacement, silent("node-2"), True)
            self.assertEqual(after.member("node-2").state, JOINING)

    def test_alive(self) -> None:
        self.assert_refused(
            "node-2 is alive: stop it, or use kvcli member decommission node-2",
            *(join, self.first, self.replacement, Seen(), True),
        )


class LeaveTests(MembersTestCase):
    def test_decommission(self) -> None:
        """Several members leave together. The same request again changes nothing."""
        names = ["node-1", "node-3"]
        after = decommission(topology(5), names)
        self.assertEqual([name for name, state in states(after).items() if state == LEAVING], names)
        self.assertIs(decommission(after, names), after)
        self.assertIs(decommission(after, ["node-9"]), after)

    def test_too_few_remain(self) -> None:
        self.assert_refused(
            "3 replicas need 3 members, and 2 would remain: add one first, or lower the number "
            "with kvcli cluster set replicas",
            *(decommission, topology(4), ["node-1", "node-3"]),
        )
        self.assert_refused(
            "no member would remain: add one first", decommission, topology(1), ["node-1"]
        )

    def test_recommission(self) -> None:
        """Only a leaving member changes its state."""
        first = topology(4)
        after = decommission(first, ["node-2"])
        self.assertEqual(recommission(after, ["node-1", "node-2"]), first)
        self.assertIs(recommission(first, ["node-2"]), first)
        self.assert_refused(
            "node-9 is not a member: start it with --join", recommission, first, ["node-9"]
        )

    def test_remove(self) -> None:
        """A silent member leaves. The same request again changes nothing, also after the member was
        dropped."""
        after = remove(topology(4), "node-2", silent("node-2"))
        self.assertEqual(after.member("node-2").state, LEAVING)
        self.assertIs(remove(after, "node-2", Seen()), after)
        self.assertIs(remove(after, "node-9", Seen()), after)

    def test_late_request(self) -> None:
        """A full name never means a later member that has the same name."""
        first = topology(4)
        name = first.member("node-2").full_name
        self.assertEqual(states(remove(first, name, silent("node-2")))["node-2"], LEAVING)
        self.assertEqual(states(decommission(first, [name]))["node-2"], LEAVING)
        replacement = replace(first.member("node-2"), identity="e" * 32)
        later = join(first, replacement, silent("node-2"), True)
        self.assertIs(remove(later, name, silent("node-2")), later)
        self.assertIs(decommission(later, [name]), later)

    def test_alive(self) -> None:
        self.assert_refused(
            "node-2 is alive: stop it, or use kvcli member decommission node-2",
            *(remove, topology(4), "node-2", Seen()),
        )


class MajorityTests(MembersTestCase):
    """A member cannot be given up if others need it for their majority."""

    def test_one_more_is_silent(self) -> None:
        """The answer names the other silent members that have the same partitions."""
        first = join(topology(5, partitions=8), new_member(6), Seen())
        seen = silent("node-4", "node-5", "node-6")
        text = (
            "partitions 2 and 7 have no majority without node-4: start node-5, which has them too"
        )
        self.assert_refused(text, remove, first, "node-4", seen)
        replacement = replace(new_member(4), identity="f" * 32)
        self.assert_refused(text, join, first, replacement, seen, True)

    def test_other_partitions(self) -> None:
        """It does not matter if partitions that the member does not have lack their majority."""
        first = topology(4, partitions=1)
        (free,) = {*first.active} - {*first.groups[GROUP].members}
        seen = replace(silent(free), stopped=[(GROUP, 1), (GROUP, 2)])
        self.assertEqual(remove(first, free, seen).member(free).state, LEAVING)

    def test_one_partition(self) -> None:
        first = topology(3, partitions=1)
        self.assert_refused(
            "partition 0 has no majority without node-1: start node-2 and node-3, which have it "
            "too",
            *(remove, first, "node-1", silent("node-1", "node-2", "node-3")),
        )

    def test_no_other_is_silent(self) -> None:
        """The other replicas can be missing although no other member is silent."""
        first = topology(4, partitions=1)
        one, other, _ = first.groups[GROUP].members
        replacement = replace(first.member(other), identity="f" * 32)
        replaced = join(first, replacement, silent(other), True)
        self.assert_refused(
            f"partition 0 has no majority without {one}: start it again, or wait for the other "
            "replicas of it",
            *(remove, replaced, one, silent(one)),
        )


class SettingTests(MembersTestCase):
    def test_change(self) -> None:
        first = topology(3)
        after = change_setting(first, "replace-after", 60)
        self.assertEqual(after.replace_after_seconds, 60)
        self.assertIs(change_setting(after, "replace-after", 60), after)
        self.assertEqual(change_setting(first, "rate", 1 << 20).move_bytes_per_second, 1 << 20)

    def test_replicas(self) -> None:
        """A lower number is in force at once. A higher one waits for the planner."""
        first = topology(5)
        lower, higher = (change_setting(first, "replicas", number) for number in (1, 5))
        self.assertEqual((lower.replicas_wanted, lower.replicas_in_force), (1, 1))
        self.assertEqual((higher.replicas_wanted, higher.replicas_in_force), (5, 3))

    def test_impossible(self) -> None:
        first = topology(3)
        for value in (0, 65):
            text = f"replicas={value} is not possible: use 1 to 64"
            self.assert_refused(text, change_setting, first, "replicas", value)
        self.assert_refused(
            "there is no setting speed: use groups, leaders, rate, replace-after or replicas",
            *(change_setting, first, "speed", 1),
        )

    def test_pause(self) -> None:
        first = topology(3)
        paused = pause(first)
        self.assertTrue(paused.is_paused)
        self.assertIs(pause(paused), paused)
        self.assertEqual(resume(paused), first)
        self.assertIs(resume(first), first)


class MoveTests(SynchronousTestCase):
    """In a paused map, the planner does not move the replica back."""

    def setUp(self) -> None:
        self.first = pause(topology(4, partitions=1))
        self.row = self.first.groups[GROUP]
        self.source = self.row.members[1]
        (self.target,) = {each.name for each in self.first.members} - {*self.row.members}

    def test_move(self) -> None:
        """The target gets a new replica. The old one stays until its group has removed it (M5)."""
        moved = move(self.first, GROUP, self.source, self.target)
        row = moved.groups[GROUP]
        roles = {each.id: (each.member, each.role) for each in row.replicas}
        self.assertEqual((roles[4], roles[2]), ((self.target, NEW), (self.source, LEAVING)))
        self.assertGreater(row.generation, self.row.generation)
        self.assertEqual((row.voters, row.next_replica, row.owner), ((1, 3, 4), 5, self.row.owner))
        self.assertIsNone(next_map(moved, Seen()))
        self.assertIsNone(next_map(moved, Seen([(GROUP, self.row.generation)])))
        finished = next_map(moved, Seen([(GROUP, row.generation)]))
        assert finished is not None
        after = finished.groups[GROUP]
        self.assertEqual(
            {each.id: each.role for each in after.replicas}, dict.fromkeys((1, 3, 4), VOTER)
        )
        self.assertEqual(after.generation, row.generation)

    def test_owner(self) -> None:
        """The replica of an owner moves to the next owner."""
        moved = move(self.first, GROUP, self.row.owner, self.target)
        self.assertEqual(moved.groups[GROUP].owner, self.target)

    def test_repeated(self) -> None:
        """A request that is sent again changes nothing."""
        moved = move(self.first, GROUP, self.source, self.target)
        self.assertIs(move(moved, GROUP, self.source, self.target), moved)

    def test_moved_back(self) -> None:
        """A leaving replica becomes a voter again: its disk still has its log and its vote."""
        moved = move(self.first, GROUP, self.source, self.target)
        back = move(moved, GROUP, self.target, self.source).groups[GROUP]
        self.assertEqual(back.voters, self.row.voters)
        self.assertEqual([each.id for each in back.leaving], [4])
        self.assertEqual(back.next_replica, 5)

    def test_impossible(self) -> None:
        """Unknown members and members that hold the partition are refused."""
        for source, target in (
            ("x", self.target),
            (self.source, "x"),
            (self.source, self.row.owner),
        ):
            with self.assertRaises(Refused):
                move(self.first, GROUP, source, target)


class RevokeTests(MembersTestCase):
    def test_revoke(self) -> None:
        """A revocation is for ever, and may be repeated."""
        first = topology(3)
        revoked = change(first, "revoke", ["B", "A7"], Seen())
        self.assertEqual(revoked.revoked, ("A7", "B"))
        self.assertIs(change(revoked, "revoke", ["B"], Seen()), revoked)
        self.assertEqual(change(revoked, "revoke", ["1"], Seen()).revoked, ("1", "A7", "B"))

    def test_limits(self) -> None:
        """The list cannot grow without a limit, and has only serial numbers."""
        for wrong in ("", "0", "a", "0A", "G", "A" * 41):
            self.assertRaises(Refused, change, topology(3), "revoke", [wrong], Seen())
        full = change(topology(3), "revoke", [f"{at:X}" for at in range(1, 1001)], Seen())
        self.assert_refused(
            "1000 certificates are revoked, and no more are possible: make a new CA "
            "(docs/operations/security.md)",
            *(change, full, "revoke", ["FFFF"], Seen()),
        )
