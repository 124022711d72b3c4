"""Backups of a running cluster."""

from __future__ import annotations

import io
import os
import tempfile
from functools import partial
from pathlib import Path
from shutil import rmtree
from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.files.backup import backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import Write
from kvtwist.core.state.operations import Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.snapshot import restore
from kvtwist.errors import (
    DiskFull,
    NotLeader,
    Overloaded,
    Refused,
    Unavailable,
)
from kvtwist.node.partitions.snapshot_reader import PIECE_BYTES_MAX, PartitionReader, open_partition
from kvtwist.node.requests.backup_server import DURATION_SECONDS_MAX, IDLE_SECONDS_MAX, BackupServer
from kvtwist.storage.backup import BackupReader
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import RECORD, data_range
from kvtwist.storage.states import new_state
from kvtwist.storage.store import Store
from kvtwist.testing.disk import DiskQuality, SimulatedWorker
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.inside import backups_of, partitions_of
from tests.simulated import Network
from tests.storage.test_rocks import Directories


class BackupCase(DurableCase):
    """A cluster, and a directory for files."""

    def setUp(self) -> None:
        super().setUp()
        self.top = Path(tempfile.mkdtemp(prefix="kvtwist-test-"))
        self.addCleanup(rmtree, self.top)
        self.file = self.top / "backup"

    @property
    def reactor(self) -> Any:
        return self.client._kv.reactor

    def begin_backup(self, created_ms: int = 0) -> Deferred[int]:
        progress = ProgressLine(io.StringIO())
        printer = Printer(as_json=True)
        self.patch(printer, "object", lambda said: None)
        work = backup(self.reactor, self.client, printer, self.file, False, created_ms, progress)
        return Deferred.fromCoroutine(work)

    def read_back(self) -> list[PartitionState]:
        """The contents of each partition in a backup file."""
        with self.file.open("rb") as stream:
            return [restore(chunks) for _, _, chunks in BackupReader(stream).partitions()]

    def backups(self, number: int = 1) -> BackupServer:
        return backups_of(self.cluster.nodes[number])

    def ask(self, command: type[amp.Command], **arguments: Any) -> Deferred[Any]:
        return self.client.ask(Address(ip_of(1), PORT), command, arguments)

    def refused(self, deferred: Deferred[Any]) -> BaseException:
        ended: list[Any] = []
        deferred.addBoth(ended.append)
        self.cluster.run(10.0)
        error: BaseException = ended[0].value
        return error

    def open(self, partition: int = 0) -> Arguments:
        answer: Arguments = self.result(self.ask(commands.OpenBackup, partition=partition))
        return answer


class ConsistencyTests(BackupCase):
    size = 3
    partitions = 16

    def test_one_cut_of_each_partition(self) -> None:
        """While clients write, the backup shows each partition at one revision. It has the latest
        write to each key up to there, nothing newer, and every write that was answered before
        the backup began."""
        keys = [f"key-{number}" for number in range(24)]
        writes: dict[str, list[tuple[int, bytes]]] = {key: [] for key in keys}
        going: list[bool] = [True]

        def write(key: str, count: int) -> None:
            if going:
                value = f"{count}".encode()
                done: Deferred[int] = self.client.put(key, value)
                done.addCallback(partial(wrote, key, count, value))

        def wrote(key: str, count: int, value: bytes, version: int) -> None:
            writes[key].append((version, value))
            write(key, count + 1)

        for key in keys:
            write(key, 1)
        self.cluster.run(0.1)
        before = {key: writes[key][-1][0] for key in keys}
        self.result(self.begin_backup())
        after = {key: writes[key][-1][0] for key in keys}
        going.clear()
        self.cluster.run(1.0)
        seen = 0
        for number, contents in enumerate(self.read_back()):
            found = {key.decode(): record for key, record in contents.items(b"", None)}
            for key in keys:
                if partition_of(key.encode(), self.partitions) == number:
                    wanted = [each for each in writes[key] if each[0] <= contents.revision][-1]
                    self.assertEqual((found[key].version, found[key].value), wanted)
                    self.assertGreaterEqual(found[key].version, before[key])
                    seen += 1
        self.assertEqual(seen, len(keys))
        self.assertTrue(all(after[key] > before[key] for key in keys))

    def test_what_was_acknowledged_is_in_it(self) -> None:
        """A write that was answered before the backup began is in it, also on a slow disk. The
        store gets the changes of an applied entry only some time after the answer."""
        for number in (1, 2, 3):
            self.cluster.disks[number].quality = DiskQuality(sync_seconds=0.2)
            self.cluster.crash(number)
            self.restart(number)
        self.cluster.run(10.0)  # until leaders are where they stay: on such a disk it takes time
        self.client = self.cluster.client()
        for number in range(12):
            self.file = self.top / f"backup-{number}"
            version = self.put("k", f"{number}")
            self.result(self.begin_backup())
            contents = self.read_back()[partition_of(b"k", self.partitions)]
            self.assertEqual(contents.find(b"k"), (b"%d" % number, version, 0))

    def test_large_values(self) -> None:
        """Values longer than a piece, and many short values in one piece, are both complete."""
        values = {f"key-{number}": os.urandom(700_000) for number in range(6)}
        for key, value in values.items():
            self.result(self.client.put(key, value))
        self.result(self.begin_backup())
        found = {
            key.decode(): record.value
            for contents in self.read_back()
            for key, record in contents.items(b"", None)
        }
        self.assertEqual(found, values)

    def test_a_dead_owner(self) -> None:
        """A backup works while one owner is down, also during the election of a new leader."""
        self.put("k", "v")
        self.cluster.crash(2)
        self.result(self.begin_backup())
        contents = self.read_back()[partition_of(b"k", self.partitions)]
        self.assertEqual([key for key, _ in contents.items(b"", None)], [b"k"])

    def test_a_missing_majority(self) -> None:
        """Without a majority the backup fails, names a node, and leaves no file."""
        self.put("k", "v")
        self.cluster.crash(2)
        self.cluster.crash(3)
        error = self.refused(self.begin_backup())
        self.assertIsInstance(error, Unavailable)
        self.assertIn("cannot be read from node-", str(error))
        self.assertEqual(os.listdir(self.top), [])

    def test_an_owner_that_dies_during_a_backup(self) -> None:
        """When an owner dies during a backup, a follower takes its place."""
        key = self.cluster.key_of(3)
        self.result(self.client.put(key, os.urandom(8 << 20)))
        done = self.begin_backup()
        while not self.backups(3)._open:
            self.cluster.run(0.0002)
        self.cluster.crash(3)
        self.result(done)
        self.assertEqual(sum(each.key_count for each in self.read_back()), 1)

    def test_only_the_leader_is_asked(self) -> None:
        """Only the leader can open a backup, because only it knows which writes were answered."""
        topology = self.cluster.nodes[1].cluster.founded()
        partition = next(at for at in range(4) if topology.owner(at).name != "node-1")
        error = self.refused(self.ask(commands.OpenBackup, partition=partition))
        self.assertIsInstance(error, NotLeader)


class LimitTests(BackupCase):
    """S5: the views that backups keep open are limited in number and time."""

    def test_pieces(self) -> None:
        """No piece is over the limit. Together they are the whole stream. After the last one the
        backup is closed."""
        for number in range(4):
            self.put(f"{{{0}}}{number}", "x" * 300_000)
        partition = partition_of(b"{0}0", self.partitions)
        answer = self.open(partition)
        self.assertEqual((answer["key_count"], answer["data_bytes"]), (4, 4 * 300_004))
        pieces: list[bytes] = []
        last = False
        while not last:
            said = self.result(
                self.ask(commands.ReadBackup, backup=answer["backup"], number=len(pieces))
            )
            pieces.append(said["piece"])
            last = said["last"]
        self.assertEqual(max(map(len, pieces)), PIECE_BYTES_MAX)
        contents = restore(pieces)
        self.assertEqual((contents.applied_index, contents.key_count), (answer["applied_index"], 4))
        self.assertEqual(self.backups().open_count, 0)

    def test_too_many_backups(self) -> None:
        """Backups over the limit are refused, because each keeps disk space in use."""
        for _ in range(4):
            self.open()
        error = self.refused(self.ask(commands.OpenBackup, partition=0))
        self.assertIsInstance(error, Overloaded)
        self.assertIn("backups_max=4", str(error))

    def test_opened_at_once(self) -> None:
        """Backups that are being opened count too."""
        asked = [self.ask(commands.OpenBackup, partition=0) for _ in range(9)]
        ended: list[Any] = []
        for one in asked:
            one.addBoth(ended.append)
        self.cluster.run(1.0)
        self.assertEqual(sum(isinstance(each, dict) for each in ended), 4)

    def test_an_idle_backup_ends(self) -> None:
        """The backup of an idle client is closed."""
        answer = self.open()
        self.cluster.run(IDLE_SECONDS_MAX - 1)
        self.assertEqual(self.backups().open_count, 1)
        self.cluster.run(2.0)
        self.assertEqual(self.backups().open_count, 0)
        error = self.refused(self.ask(commands.ReadBackup, backup=answer["backup"], number=0))
        self.assertIsInstance(error, Unavailable)

    def test_a_slow_backup_ends(self) -> None:
        """The backup of a client that reads too slowly is closed."""
        for number in range(4):
            self.put(f"{{{0}}}{number}", "x" * (8 << 20))
        id = self.open(partition_of(b"{0}0", self.partitions))["backup"]
        for number in range(int(DURATION_SECONDS_MAX // 20)):
            self.result(self.ask(commands.ReadBackup, backup=id, number=number))
            self.cluster.run(20.0)
        error = self.refused(self.ask(commands.ReadBackup, backup=id, number=number + 1))
        self.assertIn("900 s", str(error))
        self.assertEqual(self.backups().open_count, 0)

    def test_it_goes_with_its_connection(self) -> None:
        """A backup is closed with its connection."""
        self.open()
        self.result(self.client.close())
        self.cluster.run(1.0)
        self.assertEqual(self.backups().open_count, 0)

    def test_another_connection_cannot_use_it(self) -> None:
        """Another connection can neither read nor close a backup."""
        id = self.open()["backup"]
        other = self.cluster.client()
        for command, said in (
            (commands.ReadBackup, {"backup": id, "number": 0}),
            (commands.CloseBackup, {"backup": id}),
        ):
            asked = other.ask(Address(ip_of(1), PORT), command, said)
            self.assertIsInstance(self.refused(asked), Unavailable)
        self.assertEqual(self.backups().open_count, 1)

    def test_in_order(self) -> None:
        """A piece that is asked for twice, or too early, is refused."""
        self.put("k", "v")
        id = self.open()["backup"]
        self.assertIsInstance(
            self.refused(self.ask(commands.ReadBackup, backup=id, number=1)), Refused
        )
        first = self.ask(commands.ReadBackup, backup=id, number=0)
        again = self.ask(commands.ReadBackup, backup=id, number=0)
        self.assertIsInstance(self.refused(again), Refused)
        self.assertTrue(self.result(first)["last"])

    def test_closed(self) -> None:
        """A client can close its backup early."""
        id = self.open()["backup"]
        self.assertEqual(self.result(self.ask(commands.CloseBackup, backup=id)), {})
        self.assertEqual(self.backups().open_count, 0)

    def test_no_such_partition(self) -> None:
        """A partition number that does not exist is refused."""
        error = self.refused(self.ask(commands.OpenBackup, partition=4))
        self.assertIsInstance(error, Refused)
        self.assertIn("there are 4", str(error))


class FailureTests(BackupCase):
    def test_a_full_disk(self) -> None:
        """S5: when the disk is full, all backups are closed, because they keep disk space in use.
        Later a new one can be opened."""
        self.put("k", "1")
        self.cluster.run(1.0)
        self.open()
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        self.refused(self.client.put("k", "2"))
        self.assertEqual(self.backups().open_count, 0)
        error = self.refused(self.ask(commands.OpenBackup, partition=0))
        self.assertIsInstance(error, DiskFull)
        disk.problem = None
        self.cluster.run(5.0)
        self.result(self.begin_backup())

    def test_filled_up_while_it_is_opened(self) -> None:
        """A backup that is being opened when the disk becomes full is closed too."""
        self.put("k", "1")
        self.cluster.run(1.0)
        asked = self.ask(commands.OpenBackup, partition=0)
        while not self.backups()._opening_count:
            self.cluster.run(0.0001)
        self.backups().stop()
        self.assertIsInstance(self.refused(asked), Unavailable)
        self.assertEqual(self.backups().open_count, 0)

    def test_damage(self) -> None:
        """S3: a damaged record makes the backup fail, with the reason."""
        self.put("k", "1")
        self.cluster.run(1.0)
        group = group_of(partition_of(b"k", self.partitions))
        engine = partitions_of(self.cluster.nodes[1])._store._engine
        ((key, frame),) = engine.scan(*data_range(RECORD, group, 1))
        batch = Batch()
        batch.put(key, frame[:-1] + b"!")
        engine.commit(batch, sync=True)
        error = self.refused(self.begin_backup())
        self.assertIsInstance(error, Unavailable)
        self.assertIn("wrong checksum", str(error))
        self.assertEqual(os.listdir(self.top), [])
        self.assertEqual(self.backups().open_count, 0)

    def test_a_stop(self) -> None:
        """A node stops in order while a backup is open."""
        self.open()
        self.result(self.cluster.nodes[1].stopService())
        self.assertEqual(self.backups().open_count, 0)


class MemoryTests(SynchronousTestCase):
    def test_a_cluster_in_memory(self) -> None:
        """A backup of a cluster in memory fails with a clear error, and writes no file."""
        cluster = MemoryCluster(1)
        cluster.found()
        client = cluster.client()
        asked = client.ask(Address(ip_of(1), PORT), commands.OpenBackup, {"partition": 0})
        ended: list[Any] = []
        asked.addBoth(ended.append)
        cluster.run(1.0)
        self.assertIsInstance(ended[0].value, Refused)
        self.assertIn("in memory cannot be backed up", str(ended[0].value))

    def test_nothing_is_streamed(self) -> None:
        cluster, output = MemoryCluster(1), io.BytesIO()
        cluster.found()
        client, progress = cluster.client(), ProgressLine(io.StringIO())
        work = backup(
            client._kv.reactor, client, Printer(True), Path("-"), False, 0, progress, output
        )
        self.assertRaises(Refused, cluster.network.result_of, Deferred.fromCoroutine(work))
        self.assertEqual(output.getvalue(), b"")


class RealViewTests(Directories):
    """With RocksDB, which keeps old data while a view is open."""

    def test_a_closed_backup_frees_its_view(self) -> None:
        """S5: a closed backup frees its view, and with it the disk space."""
        engine, network = self.opened(self.new_directory()), Network()
        state = new_state(2, engine, engine.get_cached, 1, 0)
        for number in range(40):
            write = Write(0, 1, 0, 0, 0, (Put(b"%d" % number, b"x" * 100_000, 0),))
            state.records.missing(state.machine.needed_keys(write))
            state.machine.apply_command(number + 1, write)
            state.note(number + 1, write)
        engine.commit(state.take_batch()[0], sync=True)
        host = network.host("10.0.0.1")
        store = Store(
            host, engine, SimulatedWorker(host, lambda: 0.1), SimulatedWorker(host, lambda: 0.1)
        )
        got: list[PartitionReader] = []
        open_partition(store, 2).addCallback(got.append)
        network.run(1.0)
        (outgoing,) = got
        read = outgoing.read()
        network.run(1.0)
        self.assertEqual(self.successResultOf(read)[1], False)
        self.assertEqual(len(engine._views), 1)
        outgoing.close()
        network.run(1.0)
        self.assertEqual(len(engine._views), 0)
