"""The meta group stores the topology, and no node works with another one."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster import meta
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION, Support
from kvtwist.core.cluster.groups import META
from kvtwist.core.raft import Configuration, SnapshotMetadata
from kvtwist.core.state.commands import NO_SESSION, Write
from kvtwist.core.state.operations import Put
from kvtwist.errors import DiskFull, StoreDamaged
from kvtwist.node.controller.reconfiguration import Reconfiguration
from kvtwist.node.replication.driving import recovery
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.storage.engine import Batch
from kvtwist.wire.handshake import NODE_LIBRARY, Handshake
from tests.cluster import ip_of
from tests.durable import DurableCluster
from tests.inside import controller_of, partitions_of


class MetaCase(SynchronousTestCase):
    def cluster(self, size: int, partitions: int = 4, replicas: int = 3) -> DurableCluster:
        cluster = DurableCluster(size, partitions, replicas)
        cluster.found()
        return cluster

    def epochs(self, cluster: DurableCluster) -> set[int]:
        return {node.cluster.founded().epoch for node in cluster.nodes.values()}

    def replica(self, cluster: DurableCluster, number: int) -> Replica:
        replicas = partitions_of(cluster.nodes[number]).replicas
        replica: Replica = replicas.replica(META)
        return replica

    def leader(self, cluster: DurableCluster) -> Replica:
        all_of = [self.replica(cluster, number) for number in cluster.nodes]
        return next(each for each in all_of if each.leads)

    def result(self, cluster: DurableCluster, deferred: Deferred[Any]) -> Any:
        return cluster.network.result_of(deferred)


class LearnerTests(MetaCase):
    """Each group has two voters and a learner, and is quiescent. A learner never starts an
    election, so the leader must tell it which entries are committed."""

    def setUp(self) -> None:
        first = SnapshotMetadata(0, 0, Configuration((1, 2), (3,)))
        self.patch(recovery, "SnapshotMetadata", lambda *_: first)
        self.patch(Reconfiguration, "tick", lambda _: None)  # the learner stays one
        self.three = self.cluster(3)
        self.three.run(5.0)
        self.leading = self.leader(self.three)
        self.assertTrue(self.leading.raft.is_quiescent)
        voters = self.leading.raft.configuration.voters
        replicas = {number: self.replica(self.three, number).raft.replica for number in range(1, 4)}
        self.learner = next(number for number, each in replicas.items() if each not in voters)

    def assert_catches_up(self) -> None:
        """The learner applies everything within a second. Then the group is quiescent again."""
        self.three.run(1.0)
        learner = self.replica(self.three, self.learner)
        self.assertEqual(learner.applied_index, self.leading.applied_index)
        self.three.run(5.0)
        self.assertTrue(self.leading.raft.is_quiescent)

    def test_restart(self) -> None:
        """A learner that restarts learns that the last entry in its log is committed."""
        self.three.crash(self.learner)
        self.three.run(1.0)
        self.three.start(self.learner)
        self.assert_catches_up()

    def test_full_disk(self) -> None:
        """So does a learner whose disk was full, because its node loads all replicas again."""
        disk = self.three.disks[self.learner]
        before = self.replica(self.three, self.learner)
        disk.problem = DiskFull("the disk is full")
        partitions: Any = partitions_of(self.three.nodes[self.learner])
        batch = Batch()
        batch.put(b"any", b"")
        partitions._store.write(batch, sync=True).addErrback(lambda _: None)
        self.three.run(1.0)
        disk.crash()
        disk.problem = None
        self.three.run(5.0)
        self.assertIsNot(self.replica(self.three, self.learner), before)
        self.assert_catches_up()


class TopologyRecordTests(MetaCase):
    def test_the_record_is_written_once(self) -> None:
        """All voters know the record. Later leaders do not write it again. The second map has the
        cluster version."""
        for size in (1, 3, 5):
            cluster = self.cluster(size)
            cluster.run(2.0)
            self.assertEqual(self.epochs(cluster), {2}, size)
            record = self.result(
                cluster, self.leader(cluster).partitions[0].read(meta.TOPOLOGY_KEY)
            )
            topology = next(iter(cluster.nodes.values())).cluster.founded()
            self.assertEqual(meta.decode(record[0], 2), topology)
            for number in list(cluster.nodes):
                cluster.crash(number)
            cluster.start()
            cluster.run(4.0)
            self.assertEqual(self.epochs(cluster), {2}, size)
            self.assertEqual(self.leader(cluster).partitions[0].revision, 2)

    def test_two_leaders_write(self) -> None:
        """M1: if a deposed leader and the next one both change the same map, only the first change
        counts."""
        cluster = self.cluster(1)
        cluster.run(2.0)
        controller: Any = controller_of(cluster.nodes[1])
        replica, first = self.replica(cluster, 1).partitions[0], cluster.nodes[1].cluster.founded()
        for groups in (77, 88):
            changed = replace(first, next_group=groups)
            replica.propose(controller._meta_group._write_command(replica, changed, first.epoch))
        cluster.run(2.0)
        topology = cluster.nodes[1].cluster.founded()
        self.assertEqual((topology.epoch, topology.next_group), (3, 77))

    def test_a_full_disk(self) -> None:
        """The leader proposes no map while its disk is full. The log in its memory would grow until
        the disk has room again."""
        cluster = self.cluster(1)
        cluster.run(2.0)
        cluster.crash(1)
        cluster.start_node(1, listen=Address(ip_of(1), 9001))
        cluster.run(0.05)
        replica = self.replica(cluster, 1)
        self.assertEqual(
            (replica.leads, replica.partitions[0].revision), (True, 2), "it must write a new map"
        )
        cluster.disks[1].problem = DiskFull("the disk is full")
        cluster.run(2.0)
        last_index = replica.raft.last_index
        cluster.run(10.0)
        self.assertEqual(replica.raft.last_index, last_index)
        cluster.disks[1].problem = None
        cluster.run(10.0)
        self.assertEqual(self.epochs(cluster), {3})

    def test_partitions_do_not_wait_for_it(self) -> None:
        """A partition with a majority elects a leader and serves, also while the meta group has no
        majority."""
        cluster = self.cluster(5, partitions=16)
        topology = cluster.nodes[1].cluster.founded()
        rows = topology.placement.replicas
        left = next(
            pair
            for pair in ((1, 2), (1, 3), (1, 4), (1, 5), (2, 3), (3, 4), (4, 5), (2, 4))
            if any({f"node-{each}" for each in pair} <= set(row) for row in rows)
        )
        names = {f"node-{each}" for each in left}
        key = next(
            key
            for key in (f"key-{at}" for at in range(1000))
            if names <= set(rows[topology.partition_of(key.encode())])
        )
        for number in (1, 2, 3, 4, 5):
            cluster.crash(number)
        for number in left:
            cluster.start_node(number)
        cluster.run(5.0)
        client = cluster.client(*left)
        self.result(cluster, client.put(key, "v"))
        self.assertEqual(self.result(cluster, client.get(key)).value, b"v")
        self.assertFalse(any(self.replica(cluster, number).leads for number in left))


class LaterReleaseTests(MetaCase):
    """A node that cannot read the map of its cluster stops, and logs one line."""

    def test_a_later_map(self) -> None:
        """A later release has written the map."""
        cluster = self.cluster(3)
        cluster.run(2.0)
        topology = cluster.nodes[1].cluster.founded()
        put = Put(meta.TOPOLOGY_KEY, meta.encode(replace(topology, cluster_version=7)))
        leader = self.leader(cluster)
        self.result(
            cluster,
            leader.partitions[0].propose(lambda stamp: Write(stamp, 1, NO_SESSION, 0, 0, (put,))),
        )
        cluster.run(2.0)
        self.assertEqual(len(cluster.fatal_errors), 3)
        for error in cluster.fatal_errors.values():
            self.assertIn("version 7, and this release knows 6: use a later kvtwist", str(error))


class IdentityTests(MetaCase):
    """R11: a node with another data directory is not the same member."""

    def test_a_known_name_on_another_disk(self) -> None:
        """Every member refuses it, and the error says what to do."""
        cluster = self.cluster(3)
        topology = cluster.nodes[1].cluster.founded()
        for number in (1, 3):
            here = cluster.nodes[number]._parts.assembly.shared.handshakes
            theirs = Handshake(
                cluster_id=topology.cluster_id,
                name="node-2",
                identity="f" * 32,
                address=f"{ip_of(2)}:8001",
                features=Support(CLUSTER_VERSION).features(),
                library=NODE_LIBRARY,
            )
            refusal = here.incompatibility(theirs)
            assert refusal is not None
            self.assertEqual(refusal.reason, "identity")
            self.assertIn("--data-dir", str(refusal))
            known = replace(theirs, identity=topology.member("node-2").identity)
            self.assertIsNone(here.incompatibility(known))
            self.assertIsNone(here.incompatibility(replace(theirs, cluster_id="")))

    def test_a_copy_of_a_directory(self) -> None:
        """A node with an old copy of its directory does not start, because the copy has forgotten
        votes."""
        cluster = self.cluster(1)
        disk = cluster.disks[1]
        before = dict(disk.synced.scan(b"N", b"O"))
        cluster.crash(1)
        cluster.start_node(1)
        cluster.crash(1)
        for key, value in before.items():
            disk.synced._content.put(key, value)
        error = self.assertRaises(StoreDamaged, cluster.start_node, 1)
        self.assertIn("is an old copy", str(error))
