"""A leader whose disk has stalled."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import Configuration, Raft, RaftSettings, Restored, Role

SETTINGS = RaftSettings()


class StalledDiskTests(SynchronousTestCase):
    def test_one_that_is_alone_is_read_on(self) -> None:
        """A single replica remains the leader, because it can still answer reads (S2)."""
        raft = Raft(1, SETTINGS, Restored(Configuration((1,))), lambda: 0.0)
        raft.campaign()
        while raft.has_ready():
            ready = raft.ready()
            raft.persisted(ready.number)
            if ready.committed:
                raft.applied(ready.committed[-1].index)
        self.assertIs(raft.role, Role.LEADER)
        raft.propose([b"never written"])
        raft.ready()
        for _ in range(5 * SETTINGS.election_timeout_ticks):
            raft.tick()
            while raft.has_ready():
                raft.ready()
        self.assertIsNone(raft.read_index(b"read"))
        (read,) = raft.ready().reads
        self.assertEqual((read.context, read.index), (b"read", 1))

    def test_a_long_election_timeout_ends_with_the_stall(self) -> None:
        raft = Raft(1, SETTINGS, Restored(Configuration((1, 2, 3))), lambda: 0.5)
        raft.expect_syncs_of(100)
        raft.campaign()
        raft.ready()
        raft.expect_syncs_of(0)
        for _ in range(2 * SETTINGS.election_timeout_ticks):
            raft.tick()
        self.assertLess(raft._state.elapsed_ticks, 2 * SETTINGS.election_timeout_ticks)
