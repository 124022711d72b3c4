"""Simulated clusters whose nodes have disks, and a test case with such a cluster."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.core.state.snapshot import restore
from kvtwist.node.replication.driving import multiraft
from kvtwist.node.replication.driving.multiraft import MultiRaft
from kvtwist.node.replication.log import compaction
from kvtwist.service import Node
from kvtwist.storage.backup import BackupReader
from kvtwist.storage.offline.salvage import Salvage, read_disk
from kvtwist.storage.range_cache import RangeCache
from kvtwist.storage.record_cache import RecordCache
from kvtwist.storage.records import StoredRecords
from kvtwist.testing.disk import Disk, DiskQuality
from tests.cluster import MemoryCluster
from tests.inside import partitions_of

PARTITIONS = 4


class Average(Random):
    """Each number is the average: each sync takes as long as the typical one."""

    def random(self) -> float:
        return 0.5


class SteadyDisk(Disk):
    """The disk of `kvtwist.testing`, but without chance. A crash loses everything that was not
    synced."""

    def __init__(self) -> None:
        super().__init__(Average(), DiskQuality())

    def crash(self, kept: int | None = 0) -> None:
        super().crash(kept)


def shorten_logs(case, entries_max):
    """A log is cut when the state is saved, so that must happen sooner, too."""
    case.patch(compaction, "LOG_ENTRIES_MAX", entries_max)
    case.patch(multiraft, "SAVE_TICKS", 4)


def forget(records: StoredRecords) -> None:
    """Disable the cache of a partition's records, so that reads go to the engine."""
    records._cache = RecordCache(0)
    records.ranges = RangeCache(records._cache)


class DurableCluster(MemoryCluster):
    """A cluster whose nodes have disks."""

    def __init__(self, size: int, partitions: int, replicas: int = 3) -> None:
        super().__init__(size, partitions=partitions)
        self.settings = ClusterSettings(partitions=partitions, replicas=replicas, durable=True)
        self.disks: dict[int, Disk] = {number: SteadyDisk() for number in range(1, size + 1)}

    def start_node(self, number: int, **changes: Any) -> Node:
        self.open_storage = self.disks[number].open
        return super().start_node(number, **changes)

    def go_cold(self, number: int) -> None:
        """Empty the node's caches, so that it reads each record from its disk."""
        self.disks[number].cold = 1.0
        for replica in replicas_of(self.nodes[number]).all().values():
            for partition in replica.partitions:
                forget(partition.state.records)

    def crash(self, number: int, kept: int = 0) -> None:
        """Kill a node. Of the batches that were not synced, its disk keeps the first *kept*."""
        super().crash(number)
        self.disks[number].crash(kept)


class DurableCase(SynchronousTestCase):
    """A founded cluster and a client of it.

    :cvar copies: the replicas of each partition.
    :cvar groups: the layout. A subclass with "one" runs the same tests on a shared log.
    :cvar capacity_bytes: of each disk; 0 for disks without a reserve.
    """

    size = 1
    partitions = PARTITIONS
    copies = 3
    groups = "each"
    capacity_bytes = 0

    def setUp(self) -> None:
        self.cluster = DurableCluster(self.size, self.partitions, self.copies)
        self.found()

    def found(self) -> None:
        """Bootstrap `cluster`, and wait for its layout."""
        for disk in self.cluster.disks.values():
            disk.capacity_bytes = self.capacity_bytes
        if self.groups == "each":
            self.cluster.found()
        else:
            for number in self.cluster.disks:
                self.cluster.start_node(number, groups=self.groups)
            self.cluster.run(5.0)
            self.assertTrue(self.cluster.nodes[1].cluster.founded().is_shared)
        self.client: Client = self.cluster.client()

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def put(self, key: str, value: str) -> Any:
        return self.result(self.client.put(key, value))

    def get(self, key: str) -> bytes | None:
        record = self.result(self.client.get(key))
        return None if record is None else bytes(record.value)

    def restart(self, number: int = 1) -> None:
        self.cluster.start_node(number)
        self.cluster.run(2.0)

    def replicas(self, number: int = 1) -> MultiRaft:
        return replicas_of(self.cluster.nodes[number])


def salvaged_values(*disks: Disk) -> dict[bytes, bytes]:
    """All keys and values of the backup that ``kvcli salvage`` makes from these disks."""
    left = [read_disk(Path(f"disk-{at}"), each.synced, each.marks) for at, each in enumerate(disks)]
    stream = BytesIO()
    Salvage(left, lambda _: None, lambda _, __: None).write(stream, 0, without_missing=True)
    stream.seek(0)
    return {
        key: record.value
        for _, _, chunks in BackupReader(stream).partitions()
        for key, record in restore(chunks).items(b"", None)
    }


def replicas_of(node: Node) -> MultiRaft:
    replicas = partitions_of(node).replicas
    assert isinstance(replicas, MultiRaft)
    return replicas
