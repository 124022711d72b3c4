"""A watermark is never ahead of the store, or a crash would make that look like an old copy."""

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft.messages import Heartbeat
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

    def test_it_follows_once_the_term_is_saved(self):
        self.cluster.run(3)
        self.assertGreaterEqual(self.disk.marks[group_of(0)].term, self.term)
