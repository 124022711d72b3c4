"""A watermark is never ahead of the store, or a crash would make that look like an old copy."""

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft.messages import Heartbeat, VoteRequest
from kvtwist.storage.engine import Batch
from tests.durable import DurableCase


class WatermarkTests(DurableCase):
    size = 3
    partitions = 1

    def setUp(self):
        """Node 1 has heard of a later term, which no batch has yet."""
        super().setUp()
        self.put("key", "value")
        self.disk, self.replica = self.cluster.disks[1], self.replicas().replica(group_of(0))
        raft = self.replica.raft
        self.term = raft.term + 1
        raft.step(Heartbeat(raft.replica % 3 + 1, raft.replica, self.term, 0, 0, False))
        self.assertEqual(raft.term, self.term)

    def test_crash_before_the_term_is_saved(self):
        """Seed 561467 of the nodes' simulation."""
        self.disk.raise_to({group_of(0): self.replica.raise_watermark()})
        self.cluster.crash(1)
        self.restart()
        self.assertEqual(self.get("key"), b"value")

    def test_the_batch_of_a_term_or_vote_has_its_watermark(self):
        raft = self.replica.raft
        self.replica.raise_watermark()
        self.assertEqual(self.replica.collect_writes(Batch()).watermark[1:3], (self.term, 0))
        other = raft.leader
        raft.step(VoteRequest(other, raft.replica, self.term + 1, 0, 0, True))  # its log is short
        self.assertEqual(self.replica.collect_writes(Batch()).watermark[1:3], (self.term + 1, 0))
        raft.step(VoteRequest(other, raft.replica, self.term + 1, 99, self.term, True))
        self.assertEqual(self.replica.collect_writes(Batch()).watermark.vote, other)


class SoleVoterTests(DurableCase):
    def test_the_term_that_it_takes_when_it_is_loaded(self):
        self.put("key", "value")
        saved = self.replicas().replica(group_of(0)).raft.term
        self.cluster.crash(1)
        self.cluster.start_node(1)
        replica = self.replicas().replica(group_of(0))
        self.assertEqual((replica.raft.term, replica.raise_watermark().term), (saved + 1, saved))
        self.cluster.run(0.2)
        self.assertEqual(self.cluster.disks[1].marks[group_of(0)].term, saved + 1)
