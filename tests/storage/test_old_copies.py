"""S7: a node refuses an old copy of its data, also after its map has changed.

`check` finds the same problems as the start of the node.
"""

from __future__ import annotations

from dataclasses import replace
from shutil import copytree

from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.cluster.groups import VOTER, WantedReplica, group_of
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.core.raft import HardState, Ready
from kvtwist.errors import StoreDamaged
from kvtwist.node.replication.driving.recovery import ReplicaRecovery
from kvtwist.storage import logs
from kvtwist.storage.directory import NODE_MARK, DataDirectory, put_map
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import HARD, group_key
from kvtwist.storage.offline.check import check
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import remove_group
from kvtwist.storage.watermarks import Watermark
from tests.storage.test_rocks import Directories

NAME, IDENTITY = "a", "1" * 32
GROUP = group_of(0)


class OldCopyTests(Directories):
    def setUp(self) -> None:
        """Replica 1 of the group has voted in term 4."""
        super().setUp()
        self.path = self.new_directory()
        settings = ClusterSettings(partitions=1, durable=True)
        members = (Member(NAME, IDENTITY, Address(LOOPBACK, 1)),)
        self.topology = BootstrapRecord(members, settings).topology()
        self.directory = DataDirectory(self.path, RocksEngine, NAME, IDENTITY)
        self.addCleanup(lambda: self.directory.close())
        self.directory.save_first_map(self.topology)
        self.load()
        self.vote(1)

    def load(self) -> None:
        topology = self.directory.topology or self.topology
        ReplicaRecovery(NAME, self.directory, lambda: 0.5).load(topology)

    def vote(self, replica: int) -> None:
        batch = Batch()
        logs.save(batch, GROUP, Ready(hard_state=HardState(4, replica, 0)), 0)
        self.directory.engine.commit(batch, sync=True)
        self.directory.watermarks.raise_to({GROUP: Watermark(replica, 4, replica, 0)})

    def follow(self, *replicas: int) -> None:
        """Commit the next map, which gives the node these replicas of the group. Delete the replica
        that it ends, but raise no watermark."""
        wanted = tuple(WantedReplica(id, NAME, VOTER) for id in replicas)
        groups = dict(self.topology.groups)
        groups[GROUP] = replace(groups[GROUP], replicas=wanted)
        self.topology = replace(self.topology, epoch=self.topology.epoch + 1, groups=groups)
        batch = Batch()
        put_map(batch, self.topology)
        remove_group(batch, GROUP)
        self.directory.engine.commit(batch, sync=True)

    def problems_after_restart(self) -> list[tuple[str, int | None]]:
        """Stop the node and start it again. Returns the problems that `check` found meanwhile."""
        self.directory.close()
        problems = [(each.kind, each.group) for each in check(self.path).problems]
        try:
            self.directory = DataDirectory(self.path, RocksEngine, NAME, IDENTITY)
            self.load()
        except StoreDamaged as error:
            self.assertIn("is an old copy", str(error))
            self.assertNotEqual(problems, [], "`check` has not found it")
        else:
            self.assertEqual(problems, [], "`check` has found more than the node")
        return problems

    def test_from_before_a_change_of_the_map(self) -> None:
        """An old database is refused if the map has changed since, also without another start."""
        old = self.new_directory()
        copytree(self.path, old)
        self.follow(2)
        epoch = {NODE_MARK: self.directory.map_watermark(2)}
        self.directory.watermarks.raise_to(epoch)
        (old / "marks").write_bytes((self.path / "marks").read_bytes())
        self.directory.close()
        self.path = old
        self.assertEqual(self.problems_after_restart(), [("marks", None)])

    def test_a_new_replica(self) -> None:
        """The watermark of a replica that has ended does not count for the next one of its group,
        which begins at term 0."""
        for replicas in ((2,), ()):
            self.follow(*replicas)
            self.assertEqual(self.problems_after_restart(), [])

    def test_a_lost_vote(self) -> None:
        """A replica that has lost its vote is refused, also if another one was here before it."""
        self.follow(2)
        self.assertEqual(self.problems_after_restart(), [])
        self.vote(2)
        self.assertEqual(self.problems_after_restart(), [])
        batch = Batch()
        batch.delete(group_key(HARD, GROUP))
        self.directory.engine.commit(batch, sync=True)
        self.assertEqual(self.problems_after_restart(), [("marks", GROUP)])

    def test_a_crash_before_the_watermark(self) -> None:
        """A node starts if a crash has left its watermark behind its map. The start raises it."""
        self.follow(2)
        self.assertEqual(self.directory.watermarks.known[NODE_MARK].committed, 1)
        self.assertEqual(self.problems_after_restart(), [])
        self.assertEqual(self.directory.watermarks.known[NODE_MARK].committed, 2)
