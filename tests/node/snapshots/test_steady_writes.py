"""A voter that needs a snapshot catches up while clients go on writing."""

from itertools import count, pairwise

from twisted.internet.task import LoopingCall
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import RaftSettings
from kvtwist.core.state.commands import Write
from kvtwist.core.state.operations import Put
from kvtwist.node.replication.log import compaction
from kvtwist.wire.commands import OfferSnapshot
from tests.durable import shorten_logs
from tests.node.replication.groups import GENERATION, Group

KEYS = 100
VALUE = bytes(1000)
PARTITION_BYTES = KEYS * 1100
WRITES_PER_SECOND = 20
HELD_ENTRIES = 32


class SteadyWriteTests(SynchronousTestCase):
    """The copy takes four seconds, and is a fifth faster than the writes."""

    def setUp(self):
        shorten_logs(self, 8)
        self.patch(compaction, "HELD_LOG_FACTOR", HELD_ENTRIES // 8)
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", PARTITION_BYTES)
        self.group = group = Group(
            settings=RaftSettings(append_bytes_max=1, inflight_messages_max=2)
        )
        self.leader = group.replica(1)
        group.crash(3)
        group.put(*[(b"%d" % at, VALUE) for at in range(KEYS)])
        group.network.bytes_per_second = 1.2 * 1100 * WRITES_PER_SECOND
        self.writing = LoopingCall(self.write, count())
        self.writing.clock = group.nodes[1].host
        self.writing.start(1 / WRITES_PER_SECOND)
        group.run(3.0)
        group.start(3)

    def write(self, numbers):
        put = Put(b"%d" % (next(numbers) % KEYS), VALUE)
        self.leader.partitions[0].propose(
            lambda stamp_ms: Write(stamp_ms, GENERATION, 0, 0, 0, (put,))
        )

    def log_lengths(self, seconds):
        """At each tick."""
        log, lengths = self.leader.raft.log, []
        for _ in range(20 * seconds):
            self.group.run(0.05)
            lengths.append(log.last_index - log.compacted_index)
        return lengths

    def slow_syncs(self, seconds):
        self.patch(self.group.nodes[3].store._writer, "takes_seconds", lambda: seconds)

    def assert_one_copy_suffices(self, seconds):
        lengths = self.log_lengths(seconds)
        self.assertEqual([call[2] for call in self.group.calls].count(OfferSnapshot), 1)
        self.assertTrue(self.leader.raft.has_caught_up(3))
        self.assertGreater(max(lengths), 2 * HELD_ENTRIES)
        self.assertLessEqual(lengths[-1], HELD_ENTRIES)
        self.assertEqual(self.leader._compaction._held_logs.urgent_bytes, 0)

    def test_a_partition_as_large_as_the_limit(self):
        self.assert_one_copy_suffices(6)

    def test_a_long_replay_after_the_copy(self):
        self.slow_syncs(0.04)
        self.assert_one_copy_suffices(25)

    def test_a_larger_partition_is_reported(self):
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", PARTITION_BYTES // 2)
        self.assertLess(max(self.log_lengths(14)), 0.6 * KEYS)
        self.assertEqual(self.leader.followers.outdated_snapshots(3), 3)
        self.writing.stop()
        self.group.run(10.0)
        self.assertTrue(self.leader.raft.has_caught_up(3))
        self.assertEqual(self.leader.followers.outdated_snapshots(3), 0)

    def test_a_replay_that_is_outrun_is_reported(self):
        self.slow_syncs(0.1)
        self.group.run(25.0)
        self.assertGreaterEqual(self.leader.followers.outdated_snapshots(3), 3)

    def test_an_outdated_snapshot_holds_no_entries(self):
        """Other partitions may need the room."""
        self.group.network.bytes_per_second /= 4
        self.assertLess(self.log_lengths(8)[-1], HELD_ENTRIES)

    def test_a_long_log_shrinks_in_steps_and_without_writes(self):
        self.patch(compaction, "CUT_ENTRIES_MAX", 10)
        self.group.run(3.0)
        self.writing.stop()
        lengths = self.log_lengths(3)
        self.assertLessEqual(lengths[-1], HELD_ENTRIES)
        self.assertEqual(max(one - other for one, other in pairwise(lengths)), 10)
