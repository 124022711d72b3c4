"""The health of partitions, for many combinations of reports and failures."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Role
from kvtwist.core.raft_terms import SendMode
from kvtwist.core.status.health import (
    STALL_CAUSES,
    UNCONFIRMED,
    ReplicaProblem,
    Verdict,
    by_problem,
    by_replica_problem,
    judge,
    judge_in_memory,
)
from kvtwist.core.status.member_notes import salvage_notes
from kvtwist.core.status.replica_status import FollowerProgress, OtherReplica, ReplicaStatus
from kvtwist.core.status.summary import UP, summarize

A, B, C = "node-1", "node-2", "node-3"
THREE = (A, B, C)
REFUSED = "connection refused"
STOPPED = "the replica has stopped: a bug"
STALLED = f"answers, but stores no new entries from {A} ({STALL_CAUSES})"
HEARD = FollowerProgress(10, True, SendMode.REPLICATE, True)


def followed(**changes: Any) -> FollowerProgress:
    """The progress of a healthy follower, with *changes*."""
    return replace(HEARD, **changes)


def leading(
    at: int, *known: FollowerProgress, members: tuple[str, ...] = THREE, **changes: Any
) -> ReplicaStatus:
    """The status of the leader at ``members[at]``. *known* is the progress of the others."""
    others = tuple(
        OtherReplica(replica, name, progress=one)
        for (replica, name), one in zip(_without(at, members), known, strict=True)
    )
    fields = {"role": Role.LEADER, "leader": at + 1, "has_confirmed": True} | changes
    return _status(at, others, fields)


def following(
    at: int, leader: int, members: tuple[str, ...] = THREE, **changes: Any
) -> ReplicaStatus:
    """The status of a follower at ``members[at]``, with the id of its leader (0: none)."""
    others = tuple(OtherReplica(replica, name) for replica, name in _without(at, members))
    return _status(at, others, {"leader": leader} | changes)


def _without(at: int, members: tuple[str, ...]) -> list[tuple[int, str]]:
    return [(place + 1, name) for place, name in enumerate(members) if place != at]


def _status(at: int, others: tuple[OtherReplica, ...], changes: dict[str, Any]) -> ReplicaStatus:
    usual = {"term": 4, "commit": 10, "applied": 10, "last": 10, "key_count": 7}
    return ReplicaStatus(group=7, partition=5, replica=at + 1, others=others, **usual | changes)


def verdict_of(
    statuses: dict[str, ReplicaStatus],
    silent: dict[str, str] | None = None,
    disks: dict[str, str] | None = None,
    members: tuple[str, ...] = THREE,
) -> Verdict:
    return judge(5, members, statuses, silent or {}, disks or {})


WELL = {A: leading(0, HEARD, HEARD), B: following(1, 1), C: following(2, 1)}


class Case(NamedTuple):
    """The input of `judge`, and the expected problem."""

    statuses: dict[str, ReplicaStatus]
    silent: dict[str, str]
    disks: dict[str, str]
    problem: str


PROBLEMS = {
    "all is well": Case(WELL, {}, {}, ""),
    "one is down, and its leader knows": Case(
        {A: leading(0, HEARD, followed(is_alive=False)), B: following(1, 1)}, {C: REFUSED}, {}, ""
    ),
    "two are down, and the leader knows": Case(
        {A: leading(0, followed(is_alive=False), followed(is_alive=False))},
        {B: REFUSED, C: "no answer yet"},
        {},
        "its leader node-1 gets no answer from "
        "2 of 3 replicas (node-2: connection refused, node-3: no "
        "answer yet); a majority of 2 is needed",
    ),
    "two are down, and nobody leads": Case(
        {A: following(0, 0)},
        {B: REFUSED, C: "no answer yet"},
        {},
        "cannot use 2 of 3 replicas (node-2: connection refused, node-3: no answer yet); a "
        "majority of 2 is needed",
    ),
    "all are down": Case(
        {},
        {A: REFUSED, B: REFUSED, C: REFUSED},
        {},
        "cannot use 3 of 3 replicas (node-1: connection refused, node-2: connection refused, "
        "node-3: connection refused); a majority of 2 is needed",
    ),
    "the others are cut off from the leader, not from here": Case(
        {
            A: leading(0, followed(is_alive=False), followed(is_alive=False)),
            B: following(1, 1),
            C: following(2, 1),
        },
        {},
        {},
        "its leader node-1 gets no answer from "
        "2 of 3 replicas (node-2: it does not answer its leader, "
        "node-3: it does not answer its leader); a majority of 2 is needed",
    ),
    "the others are out of reach from here, not for the leader": Case(
        {A: leading(0, HEARD, HEARD)}, {B: REFUSED, C: REFUSED}, {}, ""
    ),
    "a group that has fallen silent hears nobody": Case(
        {A: leading(0, HEARD, HEARD, is_quiescent=True)},
        {B: REFUSED, C: REFUSED},
        {},
        "its leader node-1 gets no answer from "
        "2 of 3 replicas (node-2: connection refused, node-3: "
        "connection refused); a majority of 2 is needed",
    ),
    "two say that they lead": Case(
        {
            A: leading(0, followed(is_alive=False), followed(is_alive=False), term=4),
            B: leading(1, followed(is_alive=False), HEARD, term=5),
            C: following(2, 2, term=5),
        },
        {},
        {},
        "",
    ),
    "a leader that was just elected": Case(
        {A: leading(0, HEARD, HEARD, has_confirmed=False), B: following(1, 1), C: following(2, 1)},
        {},
        {},
        "its leader node-1 has not confirmed its term yet",
    ),
    "the leader's disk is full": Case(
        WELL, {}, {A: "3 bytes are left"}, "its leader node-1 cannot write: 3 bytes are left"
    ),
    "a follower's disk is full": Case(WELL, {}, {B: "3 bytes are left"}, ""),
    "the leader was killed": Case(
        {B: following(1, 1), C: following(2, 1)},
        {A: REFUSED},
        {},
        "its leader node-1 cannot be reached (connection refused)",
    ),
    "the leader was killed, and one has noticed": Case(
        {B: following(1, 0), C: following(2, 1)},
        {A: REFUSED},
        {},
        "its leader node-1 cannot be reached (connection refused)",
    ),
    "an election": Case(
        {B: following(1, 0, role=Role.CANDIDATE, term=5), C: following(2, 1)},
        {A: REFUSED},
        {},
        "no leader: an election is under way",
    ),
    "two stand for election": Case(
        {
            A: following(0, 0),
            B: following(1, 0, role=Role.PRE_CANDIDATE),
            C: following(2, 0, role=Role.PRE_CANDIDATE),
        },
        {},
        {},
        "no leader: an election is under way",
    ),
    "before an election": Case(
        {A: following(0, 0), B: following(1, 0), C: following(2, 0)},
        {},
        {},
        "no leader: an election is due",
    ),
    "a follower has stopped": Case(WELL | {B: following(1, 1, stopped=STOPPED)}, {}, {}, ""),
    "the leader has stopped": Case(
        WELL | {A: leading(0, HEARD, HEARD, stopped=STOPPED)},
        {},
        {},
        "no leader: an election is due",
    ),
    "two replicas have stopped": Case(
        {
            A: leading(0, HEARD, HEARD, is_quiescent=True),
            B: following(1, 1, stopped=STOPPED),
            C: following(2, 1, stopped=STOPPED),
        },
        {},
        {},
        "its leader node-1 gets no answer from "
        "2 of 3 replicas (node-2: needs a restart, because the "
        "replica has stopped: a bug, node-3: needs a restart, because the replica has stopped: a "
        "bug); a majority of 2 is needed",
    ),
    "one has stopped, and one is down": Case(
        {A: following(0, 0, stopped=STOPPED), B: following(1, 0)},
        {C: REFUSED},
        {},
        "cannot use 2 of 3 replicas (node-1: needs a restart, because the replica has stopped: a "
        "bug, node-3: connection refused); a majority of 2 is needed",
    ),
    "nodes that have lost their replicas": Case(
        {C: following(2, 0)},
        {},
        {},
        "cannot use 2 of 3 replicas (node-1: it has no replica of it, node-2: it has no replica "
        "of it); a majority of 2 is needed",
    ),
}


class AvailabilityTests(SynchronousTestCase):
    """Whether a partition is available, and if not, why."""

    def test_table(self) -> None:
        """Each combination of failures has the right explanation."""
        for name, case in PROBLEMS.items():
            verdict = verdict_of(case.statuses, case.silent, case.disks)
            self.assertEqual(verdict.problem, case.problem, name)
            self.assertEqual(verdict.is_available, not case.problem, name)

    def test_a_leader_that_only_the_others_reach(self) -> None:
        """A partition is available if all other replicas follow its leader and are connected to it.
        It is not if one of them has lost the leader."""
        statuses = {B: following(1, 1), C: following(2, 1)}
        verdict = judge(5, THREE, statuses, {A: REFUSED}, {}, {A})
        self.assertEqual((verdict.problem, verdict.leader, verdict.present), ("", A, 2))
        problem = ReplicaProblem(A, f"cannot be reached ({REFUSED})")
        self.assertEqual(verdict.replica_problems, (problem,))
        statuses[B] = following(1, 0)
        self.assertFalse(judge(5, THREE, statuses, {A: REFUSED}, {}, {A}).is_available)

    def test_one_replica(self) -> None:
        """The text is correct for a group with a single replica, too."""
        alone = verdict_of({A: leading(0, members=(A,))}, members=(A,))
        self.assertEqual((alone.problem, alone.needed, alone.present), ("", 1, 1))
        statuses = {A: leading(0, members=(A,), stopped=STOPPED)}
        stopped = verdict_of(statuses, members=(A,))
        self.assertIn("its only replica (node-1: needs a restart, because", stopped.problem)
        self.assertEqual((stopped.key_count, stopped.present), (7, 0))
        down = verdict_of({}, {A: REFUSED}, members=(A,))
        self.assertEqual(down.problem, "cannot use its only replica (node-1: connection refused)")

    def test_learners_do_not_count(self) -> None:
        """Learners do not count for a majority."""
        others = (
            OtherReplica(2, B, True, followed(is_alive=False)),
            OtherReplica(3, C, False, HEARD),
        )
        leader = leading(0, HEARD, HEARD)
        status = ReplicaStatus(7, 5, 1, Role.LEADER, 4, 1, has_confirmed=True, others=others)
        verdict = verdict_of({A: status, C: following(2, 1)}, {B: REFUSED})
        self.assertEqual((verdict.voters, verdict.needed, verdict.present), (2, 2, 1))
        self.assertIn("gets no answer from 1 of 2 replicas", verdict.problem)
        self.assertTrue(verdict_of({A: leader}).is_available)

    def test_in_memory(self) -> None:
        """In a cluster in memory, only the owner matters."""
        verdict = judge_in_memory(3, (B, A), {A: REFUSED})
        self.assertEqual((verdict.problem, verdict.leader, verdict.owner), ("", B, B))
        verdict = judge_in_memory(3, (B, A), {B: REFUSED})
        problem = "node-2, which has the only replica, cannot be reached (connection refused)"
        self.assertEqual((verdict.problem, verdict.leader), (problem, ""))
        self.assertEqual(verdict.present, 0)


class FiguresTests(SynchronousTestCase):
    """The leader and the numbers of a partition."""

    def test_of_a_leader(self) -> None:
        """The numbers are those of the leader."""
        statuses = WELL | {A: leading(0, HEARD, HEARD, commit=12, last=12, term=5, key_count=9)}
        verdict = verdict_of(statuses)
        self.assertEqual((verdict.leader, verdict.group, verdict.partition), (A, 7, 5))
        self.assertEqual((verdict.term, verdict.commit, verdict.key_count), (5, 12, 9))
        self.assertEqual((verdict.voters, verdict.needed, verdict.present), (3, 2, 3))
        self.assertEqual([seen.lag for seen in verdict.replicas], [0, 2, 2])
        self.assertEqual([seen.replica for seen in verdict.replicas], [1, 2, 3])

    def test_lag_is_unknown(self) -> None:
        """The lag of a follower is unknown until it has answered the new leader."""
        away = followed(match=0, sending=SendMode.PROBE, is_alive=False)
        verdict = verdict_of({A: leading(0, HEARD, away), B: following(1, 1)}, {C: REFUSED})
        self.assertEqual([seen.lag for seen in verdict.replicas], [0, 0, None])
        empty = followed(match=0, sending=SendMode.SNAPSHOT)
        verdict = verdict_of(WELL | {A: leading(0, HEARD, empty)})
        self.assertEqual([seen.lag for seen in verdict.replicas], [0, 0, 10])

    def test_without_a_leader(self) -> None:
        """Without a leader, the numbers are those of the most current replica."""
        statuses = {B: following(1, 0, commit=8, term=6), C: following(2, 0, commit=9, term=6)}
        verdict = verdict_of(statuses, {A: REFUSED})
        self.assertEqual((verdict.leader, verdict.term, verdict.commit), ("", 6, 9))
        self.assertEqual([seen.lag for seen in verdict.replicas], [None, None, None])
        self.assertEqual(verdict.present, 2)

    def test_order_of_replicas(self) -> None:
        """The order of the replicas does not depend on the leader."""
        statuses = {A: following(0, 2), B: leading(1, HEARD, HEARD), C: following(2, 2)}
        for members in (THREE, (C, A, B)):
            verdict = verdict_of(statuses, members=members)
            self.assertEqual(tuple(seen.member for seen in verdict.replicas), members)
            self.assertEqual(verdict.owner, members[0])
            self.assertFalse(verdict.is_led_by_owner)
        self.assertTrue(verdict_of(statuses, members=(B, A, C)).is_led_by_owner)

    def test_unknown_member(self) -> None:
        """The configuration can have a replica of an unknown member."""
        others = (
            OtherReplica(2, B, True, HEARD),
            OtherReplica(9, "", True, followed(is_alive=False)),
        )
        status = ReplicaStatus(7, 5, 1, Role.LEADER, 4, 1, has_confirmed=True, others=others)
        verdict = verdict_of({A: status, B: following(1, 1)})
        self.assertTrue(verdict.is_available)
        self.assertEqual([seen.replica for seen in verdict.replicas], [1, 2, 9])


class ReplicaProblemTests(SynchronousTestCase):
    """Replicas that could not replace their leader."""

    def replica_problems(
        self, known: FollowerProgress, silent: bool = False, disks: dict[str, str] | None = None
    ) -> tuple[ReplicaProblem, ...]:
        """The problems, if *known* is the progress of node-3."""
        leader = leading(0, followed(match=10_000), known, last=10_000)
        statuses = {A: leader, B: following(1, 1)} | ({} if silent else {C: following(2, 1)})
        verdict = verdict_of(statuses, {C: REFUSED} if silent else {}, disks)
        self.assertEqual(verdict.problem, "")
        return verdict.replica_problems

    def test_none(self) -> None:
        """Entries that are on their way are no problem, however many they are."""
        for lag in (0, 1, 5_000):
            self.assertEqual(self.replica_problems(followed(match=10_000 - lag)), ())

    def test_behind(self) -> None:
        """A slow follower is reported with the number of missing entries, however few they are."""
        for lag in (1, 5_000):
            known = followed(match=10_000 - lag, has_caught_up=False)
            self.assertEqual(self.replica_problems(known), (ReplicaProblem(C, "is behind", lag),))

    def test_unknown(self) -> None:
        """A follower that has not answered its new leader yet is not slow, and not healthy."""
        known = followed(match=0, sending=SendMode.PROBE, has_caught_up=False)
        self.assertEqual(self.replica_problems(known), (ReplicaProblem(C, UNCONFIRMED),))

    def test_disagrees(self) -> None:
        """A follower's own word counts against a quiescent leader's old knowledge."""
        for status in (following(2, 0), following(2, 1, term=3), following(2, 1, is_voter=False)):
            verdict = verdict_of(WELL | {C: status})
            self.assertEqual(verdict.replica_problems, (ReplicaProblem(C, UNCONFIRMED),))

    def test_only_its_leader_hears_it(self) -> None:
        """Without its own answer, nothing is known of its disk and its other links."""
        gone = ReplicaProblem(C, "cannot be reached (connection refused)")
        self.assertEqual(self.replica_problems(followed(match=10_000), silent=True), (gone,))

    def test_late_pings_explain_only_a_short_stall(self) -> None:
        for stalled_ms, is_named in ((3000, False), (60_000, True)):
            known = followed(match=10_000, has_caught_up=False, ping_ms=900, stalled_ms=stalled_ms)
            (problem,) = self.replica_problems(known)
            self.assertEqual(problem == ReplicaProblem(C, STALLED), is_named)

    def test_a_leader_with_late_followers(self) -> None:
        """It is only slow, until it reports a stall."""
        late = followed(has_caught_up=False)
        for stalled_ms, is_available in ((500, True), (2000, False)):
            leader = leading(0, late, late, last=12, stalled_ms=stalled_ms)
            self.assertEqual(verdict_of(WELL | {A: leader}).is_available, is_available)

    def test_snapshot(self) -> None:
        """A replica that needs a snapshot is reported."""
        known = followed(match=10_000, sending=SendMode.SNAPSHOT, has_caught_up=False)
        self.assertEqual(
            self.replica_problems(known),
            (ReplicaProblem(C, "needs a snapshot, which is on its way"),),
        )

    def test_away(self) -> None:
        """A replica that does not answer is reported."""
        lost = followed(match=10_000, is_alive=False)
        gone = ReplicaProblem(C, "cannot be reached (connection refused)")
        self.assertEqual(self.replica_problems(lost, silent=True), (gone,))
        self.assertEqual(
            self.replica_problems(lost), (ReplicaProblem(C, f"does not answer its leader {A}"),)
        )

    def test_full_disk(self) -> None:
        """A replica with a full disk is reported (S2)."""
        known = followed(match=10_000)
        short = ReplicaProblem(C, "cannot write: no room")
        self.assertEqual(self.replica_problems(known, disks={C: "no room"}), (short,))

    def test_not_made_yet(self) -> None:
        """A member without its replica is reported."""
        verdict = verdict_of({A: leading(0, HEARD, members=(A, B)), B: following(1, 1, (A, B))})
        self.assertEqual(verdict.replica_problems, (ReplicaProblem(C, "waits for a new replica"),))

    def test_stopped(self) -> None:
        """A stopped replica is replaced by itself, because the others have a majority."""
        verdict = verdict_of(WELL | {B: following(1, 1, stopped=STOPPED)})
        (problem,) = verdict.replica_problems
        self.assertEqual(problem.why, f"waits for a new replica, because {STOPPED}")
        self.assertTrue(problem.ends_by_itself)

    def test_between_two_replicas(self) -> None:
        """The stopped replica was removed. The map does not say yet which member gets the next
        one."""
        statuses = {A: leading(0, HEARD, members=(A, B)), B: following(1, 1, members=(A, B))}
        statuses[C] = following(2, 1, stopped=STOPPED)
        verdict = judge(5, (A, B), statuses, {}, {}, voters_wanted=3)
        self.assertEqual(
            verdict.replica_problems, (ReplicaProblem("", "a new replica will follow"),)
        )

    def test_the_next_replica_of_a_member(self) -> None:
        """The leader fills a new replica, and its node still reports the old one."""
        learner = OtherReplica(4, C, False, followed(match=0))
        leader = leading(0, HEARD, members=(A, B))
        leader = replace(leader, others=(*leader.others, learner))
        statuses = {A: leader, B: following(1, 1, (A, B)), C: following(2, 1, stopped=STOPPED)}
        verdict = verdict_of(statuses)
        self.assertEqual(verdict.replica_problems, (ReplicaProblem(C, "waits for a new replica"),))
        self.assertIsNone(verdict.replicas[2].status)

    def test_a_move(self) -> None:
        """A partition that moves is complete: it has three voters, and one more replica that is not
        ready yet."""
        learner = OtherReplica(4, "node-4", False, followed(match=0, sending=SendMode.SNAPSHOT))
        leader = replace(WELL[A], others=(*WELL[A].others, learner))
        verdict = verdict_of(WELL | {A: leader}, members=("node-4", B, C))
        self.assertEqual((verdict.problem, verdict.leader, verdict.voters), ("", A, 3))
        self.assertEqual(verdict.replica_problems, ())

    def test_unavailable_partition(self) -> None:
        """An unavailable partition has no replica problems: its own problem names them."""
        case = PROBLEMS["two are down, and the leader knows"]
        self.assertEqual(verdict_of(case.statuses, case.silent).replica_problems, ())


class ManyTests(SynchronousTestCase):
    """Many partitions with the same problem are reported together."""

    def test_by_problem(self) -> None:
        """Partitions are grouped by their problem."""
        verdicts = [
            judge(partition, THREE, {}, dict.fromkeys(THREE, REFUSED), {})
            for partition in (1, 2, 9)
        ]
        verdicts += [judge(3, THREE, WELL, {}, {}), judge(4, THREE, WELL, {}, {A: "no room"})]
        self.assertEqual(
            by_problem(verdicts),
            {
                PROBLEMS["all are down"].problem: [1, 2, 9],
                "its leader node-1 cannot write: no room": [4],
            },
        )

    def test_by_replica_problem(self) -> None:
        """Partitions are grouped by the replica's problem, whatever the number of missing
        entries."""
        verdicts = [
            Verdict(0, THREE, replica_problems=(ReplicaProblem(C, "is behind", 500),)),
            Verdict(
                1,
                THREE,
                replica_problems=(
                    ReplicaProblem(C, "is behind", 900),
                    ReplicaProblem(B, "is away"),
                ),
            ),
            Verdict(2, THREE, replica_problems=(ReplicaProblem(C, "is behind", 300),)),
        ]
        self.assertEqual(
            by_replica_problem(verdicts),
            {ReplicaProblem(C, "is behind", 900): [0, 1, 2], ReplicaProblem(B, "is away"): [1]},
        )


class LostDiskTests(SynchronousTestCase):
    def test_needs_salvage(self) -> None:
        """The map says that two of three disks were replaced: no node can bring them back."""
        lost = (OtherReplica(2, ""), OtherReplica(3, ""))
        verdict = verdict_of({A: replace(following(0, 0), others=lost)})
        summary = summarize([verdict], dict.fromkeys(THREE, UP), 3)
        self.assertEqual(summary.more, "Only kvcli salvage can recover the data.")
        (note,) = salvage_notes([verdict], ())
        self.assertIn("a majority of partition 5 are lost", note)
        self.assertFalse(verdict_of(WELL).needs_salvage)
