"""A running node whose database has opened only for reads, because the disk is full again (S2)."""

from pathlib import Path
from tempfile import TemporaryDirectory

from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.opening import Storage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.store import Store
from kvtwist.testing.disk import SimulatedWorker
from tests.durable import DurableCase, DurableCluster, forget, replicas_of
from tests.storage.test_rocks import without_free_space

VALUES = {f"key-{number}": b"value-%d" % number for number in range(20)}


class RealDisk:
    """RocksDB, in virtual time."""

    def __init__(self, case):
        self._case, self._path = case, Path(case.enterContext(TemporaryDirectory()))

    def open(self, host, _, name, identity):
        directory = DataDirectory(self._path, RocksEngine, name, identity)
        self._case.addCleanup(directory.close)
        self.engine = directory.engine
        writer, reader = (SimulatedWorker(host, lambda: 0.001) for _ in range(2))
        return Storage(directory, Store(host, self.engine, writer, reader, directory.watermarks))


class ReadOnlyStoreTests(DurableCase):
    def setUp(self):
        self.cluster = DurableCluster(1, self.partitions)
        self.disk = self.cluster.disks[1] = RealDisk(self)
        self.found()

    def read(self, consistency):
        return {
            key: self.result(self.client.get(key, consistency=consistency)).value for key in VALUES
        }

    def test_cold_keys_are_read(self):
        self.result(self.client.put_many(VALUES))
        self.cluster.run(5)
        with without_free_space(self.disk.engine):
            self.assertRaises((OutcomeUnknown, Unavailable), self.result, self.client.put("k", ""))
            for replica in replicas_of(self.cluster.nodes[1]).all().values():
                for partition in replica.partitions:
                    forget(partition.state.records)
            self.assertEqual(self.read("stale"), VALUES)
        self.cluster.run(5)
        self.result(self.client.put("k", ""))
        self.assertEqual((self.read("linearizable"), self.cluster.fatal_errors), (VALUES, {}))
