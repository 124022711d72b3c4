"""A message that no correct replica sends is refused before it has any effect."""

from __future__ import annotations

from typing import get_args

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Entry, EntryKind, InvalidMessage, RaftSettings, Role, SnapshotMetadata
from kvtwist.core.raft.message_check import TERMS_AHEAD_MAX
from kvtwist.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    HigherTerm,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from tests.core.raft.group import Member, leading, log_of, member


def all_of(one: Member) -> tuple[object, ...]:
    """All data of a replica that a message can change."""
    raft = one.raft
    log = raft.log
    return (
        raft.term,
        raft.vote,
        raft.role,
        raft.leader,
        raft.commit_index,
        log.entries(log.first_index, log.last_index),
        log.durable_index,
        raft.is_quiescent,
        raft.has_ready(),
    )


def every_kind(one: Member, sender: int, term: int) -> tuple[Message, ...]:
    snapshot = SnapshotMetadata(9, 3, one.raft.configuration, b"")
    return (
        PreVoteRequest(sender, 1, term, 9, 3),
        PreVoteResponse(sender, 1, term, granted=True),
        PreVoteResponse(sender, 1, term, granted=False),
        VoteRequest(sender, 1, term, 9, 3),
        VoteRequest(sender, 1, term, 9, 3, transfer=True),
        VoteResponse(sender, 1, term, granted=True),
        AppendRequest(sender, 1, term, 3, 2, (), 2),
        AppendResponse(sender, 1, term, 3),
        Heartbeat(sender, 1, term, 2),
        HeartbeatResponse(sender, 1, term),
        InstallSnapshot(sender, 1, term, snapshot),
        TimeoutNow(sender, 1, term),
        ReadIndexRequest(sender, 1, term, 1),
        ReadIndexResponse(sender, 1, term, 1, 2),
        HigherTerm(sender, 1, term),
    )


class MessageCheckTests(SynchronousTestCase):
    def follower(self) -> Member:
        """It has entries of terms 1, 1 and 2. The first two are committed. Replica 2 leads term
        3."""
        one = member(1, 1, 2, term=3)
        one.step(AppendRequest(2, 1, 3, 3, 2, (), 2))
        self.assertEqual((one.raft.commit_index, one.raft.leader), (2, 2))
        return one

    def refused(self, one: Member, message: Message) -> str:
        before = all_of(one)
        error = self.assertRaises(InvalidMessage, one.raft.step, message)
        self.assertEqual(all_of(one), before)
        return str(error)

    def test_a_heartbeat_beyond_the_log(self) -> None:
        """The replica has acknowledged an entry that it does not have any more (S7)."""
        self.assertIn(
            "acknowledged entry 4", self.refused(self.follower(), Heartbeat(2, 1, 3, 4, 0))
        )

    def test_two_leaders_in_a_term(self) -> None:
        """A second leader in the same term is refused (Election Safety)."""
        one = self.follower()
        snapshot = SnapshotMetadata(9, 3, one.raft.configuration, b"")
        for message in (
            Heartbeat(3, 1, 3, 0),
            AppendRequest(3, 1, 3, 3, 2, (), 0),
            InstallSnapshot(3, 1, 3, snapshot),
        ):
            self.assertIn("both lead term 3", self.refused(one, message))
        one.step(Heartbeat(2, 1, 3, 0))
        one.step(Heartbeat(3, 1, 4, 0))
        self.assertEqual(one.raft.leader, 3)

    def test_what_is_committed_stays(self) -> None:
        """A message that contradicts committed entries is refused (Leader Completeness)."""
        one = self.follower()
        for term in (3, 4):
            for message in (
                AppendRequest(2, 1, term, 1, 1, log_of(3, first=2), 2),
                AppendRequest(2, 1, term, 2, 3, (), 2),
                AppendRequest(2, 1, term, 0, 0, log_of(1, 2, 2), 2),
            ):
                self.assertIn("committed", self.refused(one, message))
        one.step(AppendRequest(2, 1, 3, 0, 0, log_of(1, 1, 3), 3))
        self.assertEqual(one.raft.log.term_at(3), 3)

    def test_what_does_not_follow(self) -> None:
        """Entries that do not follow each other are refused, and the log is not truncated."""
        one = self.follower()
        gap = (*log_of(3, first=3), Entry(5, 3, EntryKind.DATA, b""))
        back = (*log_of(3, first=3), *log_of(2, first=4))
        for entries in (gap, back):
            why = self.refused(one, AppendRequest(2, 1, 3, 2, 1, entries, 2))
            self.assertIn("follows", why)
        self.assertEqual(one.raft.log.term_at(3), 2)

    def test_a_term_that_is_far_above(self) -> None:
        """A very high term is refused. After the highest term, there could never be another
        election."""
        one = self.follower()
        messages = every_kind(one, 2, (1 << 63) - 1)
        self.assertEqual({type(each) for each in messages}, {*get_args(Message)})
        for message in (*messages, *every_kind(one, 2, 3 + TERMS_AHEAD_MAX + 1)):
            self.assertIn("far above 3", self.refused(one, message))
        one.step(HigherTerm(2, 1, 3 + TERMS_AHEAD_MAX))
        self.assertEqual(one.raft.term, 3 + TERMS_AHEAD_MAX)

    def test_from_no_replica(self) -> None:
        """0 stands for "no vote" and "no leader". A replica that voted for it would vote again."""
        for one in (member(1, 1, 2, term=3), self.follower(), leading()):
            one.settle()
            before = all_of(one)
            for ahead in (0, 1, -1, TERMS_AHEAD_MAX + 1):
                for message in every_kind(one, 0, one.raft.term + ahead):
                    one.raft.check(message)
                    one.raft.step(message)
                    self.assertEqual(all_of(one), before, message)

    def test_without_a_leader(self) -> None:
        """A replica that was away for long comes closer, one step for each request. Otherwise it
        could never take part again."""
        one = member(1, 1, 2, term=3)
        far = 3 + 3 * TERMS_AHEAD_MAX
        self.refused(one, HigherTerm(2, 1, far))
        self.assertEqual(one.step(PreVoteRequest(2, 1, far, 9, 3)), [])
        self.assertEqual((one.raft.term, one.raft.vote), (3 + TERMS_AHEAD_MAX, 0))
        self.assertEqual(one.step(VoteRequest(2, 1, far, 9, 3)), [])
        self.assertEqual((one.raft.term, one.raft.vote), (3 + 2 * TERMS_AHEAD_MAX, 0))
        one.step(Heartbeat(2, 1, far, 2))
        self.assertEqual((one.raft.term, one.raft.leader), (far, 2))
        self.refused(one, Heartbeat(3, 1, far + TERMS_AHEAD_MAX + 1, 2))

    def test_a_candidate_too(self) -> None:
        """Candidates check messages in the same way."""
        one = member(1, 1, 2, term=3, settings=RaftSettings())
        one.raft.campaign()
        one.settle()
        self.assertIs(one.raft.role, Role.PRE_CANDIDATE)
        for message in (
            PreVoteResponse(2, 1, (1 << 63) - 1, granted=True),
            PreVoteResponse(2, 1, (1 << 63) - 1, granted=False),
        ):
            self.refused(one, message)

    def test_an_entry_of_a_later_term_than_its_leaders(self) -> None:
        """An entry of a later term than its leader is refused. After a restart, the replica would
        refuse its own log."""
        one = self.follower()
        snapshot = SnapshotMetadata(9, 5, one.raft.configuration, b"")
        for message in (
            AppendRequest(2, 1, 4, 3, 2, log_of(4, 5, first=4), 2),
            InstallSnapshot(2, 1, 4, snapshot),
        ):
            self.assertIn("from a leader of term 4", self.refused(one, message))

    def test_a_configuration_that_cannot_be_read(self) -> None:
        """An unreadable configuration is refused, and the log is not truncated."""
        one = self.follower()
        entry = Entry(3, 3, EntryKind.CONFIGURATION, b"\7")
        why = self.refused(one, AppendRequest(2, 1, 3, 2, 1, (entry,), 2))
        self.assertIn("entry 3 is not a valid configuration", why)
        self.assertEqual(one.raft.log.term_at(3), 2)

    def test_a_leader_passes_over_others(self) -> None:
        """A leader ignores another leader of its own term."""
        one = leading()
        term, last = one.raft.term, one.raft.last_index
        one.step(AppendRequest(2, 1, term, 0, 0, log_of(1, 1, 1), 3))
        self.assertEqual((one.raft.role, one.raft.last_index), (Role.LEADER, last))

    def test_what_is_compacted(self) -> None:
        """A message that begins before the compaction is valid."""
        one = self.follower()
        one.compact(2)
        one.step(AppendRequest(2, 1, 3, 0, 0, log_of(1, 1, 2), 3))
        self.assertEqual(one.raft.commit_index, 3)
        self.refused(one, AppendRequest(2, 1, 3, 0, 0, log_of(1, 2, 2), 3))
