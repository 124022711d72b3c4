"""A leader's knowledge of a follower: all changes of its mode, and old messages."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft.progress import Progress
from kvtwist.core.raft_terms import SendMode


def probing(next_index: int = 11) -> Progress:
    """The progress at the start of a new leader."""
    return Progress(next_index, 3, 100)


def replicating(match: int = 10) -> Progress:
    """The progress of a follower whose log is known up to *match*."""
    progress = probing(match + 1)
    progress.accepted(match)
    return progress


def in_snapshot(match: int = 0, index: int = 20) -> Progress:
    """The progress of a follower that is being sent a snapshot."""
    progress = probing(match + 1)
    if match:
        progress.accepted(match)
    progress.need_snapshot()
    progress.pending_snapshot_index = index
    return progress


class ProbeTests(SynchronousTestCase):
    """The leader does not know yet where the logs agree."""

    def test_one_at_a_time(self) -> None:
        """It sends one message, and waits for the answer."""
        progress = probing()
        self.assertTrue(progress.may_send)
        progress.sent(15, 50)
        self.assertFalse(progress.may_send)
        self.assertEqual((progress.next, progress.inflight), (11, (0, 0)))

    def test_heartbeat_allows_another(self) -> None:
        """After an answer to a heartbeat, it can send another one."""
        progress = probing()
        progress.sent(15, 50)
        progress.is_active = False
        progress.note_response()
        self.assertTrue(progress.may_send and progress.is_active)

    def test_accepted(self) -> None:
        """After an acceptance it replicates, starting with the next entry."""
        progress = probing()
        progress.sent(15, 50)
        self.assertTrue(progress.accepted(15))
        self.assertIs(progress.sending, SendMode.REPLICATE)
        self.assertEqual((progress.match, progress.next), (15, 16))
        self.assertTrue(progress.may_send)

    def test_rejected(self) -> None:
        """After a rejection it tries the highest index at which the logs can agree."""
        progress = probing()
        progress.sent(10, 0)
        self.assertTrue(progress.rejected(10, 6))
        self.assertEqual(progress.next, 7)
        self.assertTrue(progress.may_send)

    def test_rejected_always_goes_back(self) -> None:
        """Each rejection goes back by at least one entry, and never below 1."""
        progress = probing()
        self.assertTrue(progress.rejected(10, 99))
        self.assertEqual(progress.next, 10)
        self.assertTrue(progress.rejected(9, -5))
        self.assertEqual(progress.next, 1)

    def test_stale_rejection(self) -> None:
        """A rejection of an earlier probe changes nothing (R12)."""
        progress = probing()
        progress.rejected(10, 6)
        progress.sent(6, 0)
        self.assertFalse(progress.rejected(10, 2))
        self.assertEqual(progress.next, 7)
        self.assertFalse(progress.may_send)

    def test_a_replica_that_has_lost_entries(self) -> None:
        """It would reject each probe. So the next one waits for a heartbeat, and nothing spins."""
        progress = replicating()
        progress.probe()
        progress.sent(10, 0)
        self.assertFalse(progress.rejected(10, 4))
        self.assertFalse(progress.may_send)

    def test_rejection_of_what_is_known(self) -> None:
        """It never goes back behind acknowledged entries (R12)."""
        progress = replicating(10)
        progress.probe()
        progress.rejected(10, 3)
        self.assertEqual((progress.match, progress.next), (10, 11))

    def test_stale_acceptance(self) -> None:
        """An old acceptance neither lowers the match nor skips entries (R12)."""
        progress = replicating(10)
        progress.probe()
        self.assertFalse(progress.accepted(4))
        self.assertEqual((progress.match, progress.next), (10, 11))


class ReplicateTests(SynchronousTestCase):
    """The logs agree, so the leader sends without waiting."""

    def test_optimistic(self) -> None:
        """The next message follows without an answer to the last one."""
        progress = replicating()
        progress.sent(13, 30)
        self.assertEqual((progress.match, progress.next, progress.inflight), (10, 14, (1, 30)))
        self.assertTrue(progress.may_send)

    def test_empty_message(self) -> None:
        """A message without entries does not count for the limits."""
        progress = replicating()
        progress.sent(10, 0)
        self.assertEqual((progress.next, progress.inflight), (11, (0, 0)))

    def test_acceptance_frees_all_before_it(self) -> None:
        """A later answer replaces lost earlier ones."""
        progress = replicating()
        for last in (11, 12, 13):
            progress.sent(last, 10)
        self.assertFalse(progress.may_send)
        self.assertTrue(progress.accepted(12))
        self.assertEqual((progress.match, progress.next, progress.inflight), (12, 14, (1, 10)))

    def test_acceptance_of_more_than_was_sent(self) -> None:
        """If a follower has more entries than were sent, these are not sent."""
        progress = replicating()
        progress.sent(11, 10)
        progress.accepted(19)
        self.assertEqual((progress.match, progress.next, progress.inflight), (19, 20, (0, 0)))

    def test_repeated_acceptance(self) -> None:
        """A repeated acceptance changes nothing."""
        progress = replicating()
        progress.sent(12, 10)
        progress.accepted(12)
        progress.sent(13, 10)
        self.assertFalse(progress.accepted(12))
        self.assertEqual((progress.match, progress.next, progress.inflight), (12, 14, (1, 10)))

    def test_rejected(self) -> None:
        """After a rejection it probes again. Nothing counts as in flight."""
        progress = replicating()
        progress.sent(13, 30)
        self.assertTrue(progress.rejected(13, 12))
        self.assertIs(progress.sending, SendMode.PROBE)
        self.assertEqual((progress.match, progress.next, progress.inflight), (10, 11, (0, 0)))
        self.assertTrue(progress.may_send)

    def test_stale_rejection(self) -> None:
        """A rejection of entries that were accepted since changes nothing (R12)."""
        progress = replicating()
        self.assertFalse(progress.rejected(10, 2))
        self.assertIs(progress.sending, SendMode.REPLICATE)

    def test_compacted(self) -> None:
        """If the next entry is compacted, the follower needs a snapshot."""
        progress = replicating()
        progress.sent(13, 30)
        progress.need_snapshot()
        self.assertIs(progress.sending, SendMode.SNAPSHOT)
        self.assertEqual(progress.inflight, (0, 0))
        self.assertFalse(progress.may_send)


class SnapshotTests(SynchronousTestCase):
    """The follower needs a snapshot."""

    def test_silence(self) -> None:
        """Neither heartbeats nor late answers make the leader send entries."""
        progress = in_snapshot()
        progress.note_response()
        self.assertFalse(progress.rejected(0, 0))
        self.assertFalse(progress.may_send)

    def test_arrived(self) -> None:
        """After the snapshot it probes with the next entry."""
        progress = in_snapshot(index=20)
        progress.probe()
        self.assertIs(progress.sending, SendMode.PROBE)
        self.assertEqual((progress.match, progress.next), (0, 21))
        self.assertEqual(progress.pending_snapshot_index, 0)

    def test_arrived_but_more_is_known(self) -> None:
        """It never goes back behind acknowledged entries."""
        progress = in_snapshot(match=5, index=20)
        progress.accepted(25)
        self.assertIs(progress.sending, SendMode.SNAPSHOT)
        progress.probe()
        self.assertEqual((progress.match, progress.next), (25, 26))

    def test_next_follows_match(self) -> None:
        """``match < next`` holds in this mode, too."""
        progress = in_snapshot(match=5)
        progress.accepted(30)
        self.assertEqual((progress.match, progress.next), (30, 31))
