"""What real nodes of 9e09182 have stored: ``kvcli migrate`` and ``kvcli restore`` read it all."""

from __future__ import annotations

import json
import os
import shutil
import struct
import tarfile
from contextlib import closing
from pathlib import Path
from unittest import mock

from kvtwist.cli.local.old_data import nodes_to_start
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.core.raft import Entry, EntryKind, Ready
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import Expire, OpenSession, encode
from kvtwist.core.state.operations import Increment, Put, encode_operation
from kvtwist.core.state.records import EXISTS
from kvtwist.errors import ConfigurationError
from kvtwist.storage import layout, logs
from kvtwist.storage.checksums import decode_frame, encode_frame
from kvtwist.storage.directory import put_format, read_node
from kvtwist.storage.engine import Batch
from kvtwist.storage.offline import migrate
from kvtwist.storage.opening import open_storage
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import load_state
from tests.cli.test_main import CommandLineTestCase
from tests.releases import FIXTURES

STORED = FIXTURES / "9e09182"
ALL = ONE, TWO, LAGGING = ("node-1.kvtwist", "node-2.kvtwist", "node-3.kvtwist")
PARTITIONS = 4


def expected(which):
    """The acknowledged value and version of each key, in the "backup" or the "directories"."""
    known = json.loads((STORED / "expected.json").read_text())[which]
    return {bytes.fromhex(key): (bytes.fromhex(each[0]), each[1]) for key, each in known.items()}


def unpack(place):
    with tarfile.open(STORED / "directories.tar.xz") as archive:
        archive.extractall(place)
    for name in ALL:
        (place / name).chmod(0o700)


def contents(path):
    found = {}
    with closing(RocksEngine(Path(path), read_only=True)) as engine:
        for partition in range(PARTITIONS):
            state = load_state(group_of(partition), engine, engine.get_cached)
            assert state is not None
            for key, record in state.records.items(b"", None):
                assert partition_of(key, PARTITIONS) == partition
                found[key] = record[:2]
    return found


def files(path):
    """The data files, without RocksDB's diagnostics and the lock."""
    kept = ("*.log", "*.sst", "MANIFEST*", "CURRENT", "marks")
    return {each.name: each.read_bytes() for pattern in kept for each in Path(path).glob(pattern)}


def write(operation, session=0, seq=0, stamp_ms=0):
    """A log entry of 9e09182."""
    head = struct.pack(">BBQQIQQQBB", 1, 1, stamp_ms, 1, 0, session, seq, 0, 0, 1)
    return head + b"".join(encode_operation(operation))


class Killed(BaseException):
    """Stands for the end of the process."""


class OldDataTestCase(CommandLineTestCase):
    def setUp(self) -> None:
        self.addCleanup(os.chdir, os.getcwd())
        self.top = Path(self.mktemp()).resolve()
        self.fresh()

    def fresh(self):
        shutil.rmtree(self.top, ignore_errors=True)
        unpack(self.top)
        os.chdir(self.top)

    def migrate(self, *arguments):
        code, out, err = self.kvcli("migrate", *arguments)
        self.assertEqual((code, err), (0, ""))
        return out

    def assert_whole(self, *paths):
        """All have the same data, with each acknowledged write. Writes in flight may be there."""
        found, known = contents(paths[0]), expected("directories")
        self.assertEqual({key: found.get(key) for key in known}, known)
        self.assertEqual([key for key in found.keys() - known if key[:5] != b"load-"], [])
        for path in paths[1:]:
            self.assertEqual(contents(path), found)

    def commit(self, path, change):
        with closing(RocksEngine(Path(path))) as engine:
            batch = Batch()
            change(engine, batch)
            engine.commit(batch, sync=True)

    def append(self, path, key, make_entries):
        """Add unapplied entries of a new term to the log of the partition of *key*."""
        group = group_of(partition_of(key, PARTITIONS))

        def change(engine, batch):
            log = logs.load(engine, group, 0)
            assert log is not None
            first = log.compacted_index + len(log.entries) + 1
            entries = enumerate(make_entries(first), first)
            added = tuple(Entry(index, 99, EntryKind.DATA, data) for index, data in entries)
            logs.save(batch, group, Ready(1, entries=added), first - 1)

        self.commit(path, change)


class MigrateTests(OldDataTestCase):
    def test_every_acknowledged_write(self) -> None:
        """The lagging replica is not used, even if it comes first. The originals stay."""
        before = {path: files(path) for path in ALL}
        self.assertIn("--partitions=4 --replicas=3", self.migrate(LAGGING, ONE, TWO))
        self.assert_whole(*ALL)
        for path in ALL:
            self.assertEqual(files(f"{path}/format-2"), before[path])
            self.assertEqual(self.kvcli("check", path)[0], 0)
            with closing(RocksEngine(Path(path), read_only=True)) as engine:
                record = read_node(engine, Path(path))
            assert record is not None
            self.assertEqual(f"{record.name}.kvtwist", path)
            self.assertGreater(floor_of([record.identity]), 10**15)
        self.assertEqual(list(self.top.glob("*/migration.*")), [])

    def test_repeated(self) -> None:
        """A second run changes nothing, before or after the cluster has bootstrapped."""
        self.migrate(*ALL)
        before = [files(path) for path in ALL]
        self.migrate(*reversed(ALL))
        self.assertEqual([files(path) for path in ALL], before)
        self.commit(ONE, lambda _, batch: batch.put(layout.MAP, b"a map"))
        self.assertIn("Nothing to migrate", self.migrate(*ALL))

    def test_unapplied_entries(self) -> None:
        """Retries, writes of ended sessions and failed conditions have no effect, as before."""
        add, late = Increment(b"n"), 1 << 50
        self.append(
            LAGGING,
            b"n",
            lambda session: [
                encode(OpenSession(late, 1, 1000)),
                write(add, session, 1),
                write(add, session, 1),
                write(add, session, 2, late + 999),
                write(add, session, 1024),
                write(Put(b"n", b"any version", version=EXISTS)),
                encode(Expire(late + 1998, late + 1998)),
                write(add, session, 3),
                write(add, session, 4, late + 2998),
                write(add, session + 1, 1),
                write(add),
            ],
        )
        self.migrate(*ALL)
        self.assertEqual(contents(ONE)[b"n"][0], b"4")

    def stop_at(self, step):
        """Migrate until that commit or sync of a directory. Return whether it came to the end."""
        steps = iter(range(step))

        def stopping(function):
            def call(*arguments, **keywords):
                if next(steps, None) is None:
                    raise Killed
                return function(*arguments, **keywords)

            return call

        with (
            mock.patch.object(RocksEngine, "commit", stopping(RocksEngine.commit)),
            mock.patch.object(migrate, "_files", stopping(migrate._files)),
        ):
            try:
                self.migrate(*ALL)
            except Killed:
                return False
        return True

    def test_interrupted(self) -> None:
        """Wherever it stops, no node starts with a part of the data, and a second run finishes."""
        for step in (0, 1, 2, 3, 4, 5, 6, 7, 9, 14):
            self.fresh()
            self.assertFalse(self.stop_at(step), step)
            for path in ALL:
                code, _, err = self.kvcli("check", path)
                if code == 0:
                    self.assert_whole(path)
                else:
                    self.assertIn("kvcli migrate", err)
            self.migrate(*reversed(ALL))
            self.assert_whole(*ALL)
        self.fresh()
        self.assertTrue(self.stop_at(15), "X1: there are later steps")

    def test_old_nodes_ran_between_two_runs(self) -> None:
        """What they acknowledged also reaches the directory that was converted already."""
        self.stop_at(6)
        self.assertNotIn(b"n", contents(ONE))
        self.append(TWO, b"n", lambda _: [write(Put(b"n", b"new"))])
        self.migrate(*ALL)
        self.assertEqual([contents(path)[b"n"][0] for path in ALL], [b"new"] * 3)

    def test_local_starts_all_nodes(self) -> None:
        """A migrated cluster has no map yet, so ``kvcli local`` counts the directories."""
        self.migrate(*ALL)
        shutil.copytree(ONE, "node-4.kvtwist")
        self.assertEqual(len(nodes_to_start(None, {}).names), 4)

    def test_a_lost_node(self) -> None:
        """A majority is enough, and the lost node is restored from the same backup."""
        shutil.rmtree(ONE)
        command = f"restore {LAGGING}/migration.backup --id=node-1"
        self.assertIn(f"kvcli {command}", self.migrate(LAGGING, TWO, "--lost=node-1"))
        self.assertEqual(self.kvcli(*command.split())[0], 0)
        self.assert_whole(*ALL)


class RefusalTests(OldDataTestCase):
    """Each refusal is one line, and changes no data."""

    def assert_refused(self, code, says, *arguments):
        before = [files(path) for path in ALL]
        found, out, err = self.kvcli(*arguments)
        self.assertEqual((found, out, err.count("\n")), (code, "", 1), err)
        self.assertIn(says, err)
        self.assertEqual([files(path) for path in ALL], before)
        self.assertEqual(list(self.top.glob("*/migration.*")), [])

    def test_wrong_directories(self) -> None:
        shutil.copytree(ONE, "copy")
        for says, *arguments in (
            ("directory of node-3 is missing", ONE, TWO, ONE),
            ("1 of the 3 replicas", ONE, "--lost=node-2", "--lost=node-3"),
            ("--lost=node-1 is not", *ALL, "--lost=node-1"),
            ("both belong to node-1", *ALL, "copy"),
            ("does not exist", *ALL, "absent"),
        ):
            self.assert_refused(2, says, "migrate", *arguments)

    def test_another_cluster(self) -> None:
        def change(engine, batch):
            node = json.loads(decode_frame(layout.NODE, engine.get(layout.NODE)))
            node["founding"]["members"][0][1] = "0" * 32
            batch.put(layout.NODE, encode_frame(layout.NODE, json.dumps(node).encode()))

        self.commit(TWO, change)
        self.assert_refused(2, "different clusters", "migrate", *ALL)

    def test_a_new_cluster_is_never_overwritten(self) -> None:
        self.migrate(*ALL)
        self.commit(ONE, lambda _, batch: batch.put(layout.MAP, b"a map"))
        self.assert_refused(2, "has data of this release", "migrate", ONE, f"{TWO}/format-2")

    def test_after_going_back(self) -> None:
        """The old release has run on the originals. Their writes must not be left behind."""
        self.migrate(*ALL)
        self.commit(ONE, lambda _, batch: batch.put(layout.MAP, b"a map"))
        originals = [f"{path}/format-2" for path in ALL]
        self.append(originals[1], b"n", lambda _: [write(Put(b"n", b"new"))])
        marks = Path(originals[0], "marks")
        marks.write_bytes(marks.read_bytes() + b"\0")
        self.assert_refused(2, "migrate the format-2 directories", "migrate", *ALL)
        self.migrate(*originals)
        self.assertEqual(contents(originals[0])[b"n"][0], b"new")

    def test_another_format(self) -> None:
        self.commit(TWO, lambda _, batch: put_format(batch, 1))
        self.assert_refused(2, "has format 1", "migrate", *ALL)

    def test_a_running_node(self) -> None:
        with closing(RocksEngine(Path(TWO))):
            self.assert_refused(3, "in use", "migrate", *ALL)

    def test_damage(self) -> None:
        """A wrong checksum, missing records and a lost log are found."""
        for change in (
            lambda _, batch: batch.put(layout.entry_key(group_of(0), 1), b"noise"),
            lambda _, batch: batch.delete_range(*layout.groups_range(layout.RECORD)),
            lambda _, batch: batch.delete_range(*layout.groups_range(layout.BASE)),
        ):
            self.fresh()
            for path in (ONE, TWO):
                self.commit(path, change)
            self.assert_refused(1, "is damaged", "migrate", *ALL)

    def test_no_room(self) -> None:
        """There is room for one directory, but all are on the same disk."""
        self.patch(RocksEngine, "free_bytes", lambda _: 12 << 20)
        self.assert_refused(74, "12 MiB free", "migrate", *ALL)

    def test_others_name_the_command(self) -> None:
        self.assert_refused(2, "kvcli migrate DIR...", "check", ONE)
        self.assert_refused(2, "kvcli migrate DIR...", "salvage", "file", *ALL)
        self.assert_refused(2, f"kvcli migrate {' '.join(ALL)}", "local")
        before = files(ONE)
        error = self.assertRaises(ConfigurationError, open_storage, None, Path(ONE), "node-1", "")
        self.assertIn("kvcli migrate DIR...", str(error))
        self.assertEqual(files(ONE), before)


class OldBackupTests(OldDataTestCase):
    def test_restore(self) -> None:
        """A backup of format 1 has exactly the keys, values and versions of its moment."""
        code, _, err = self.kvcli("restore", str(STORED / "backup"), "--id=new")
        self.assertEqual((code, err.count("\n")), (0, 1))
        self.assertIn("this backup has no revocations and settings", err)
        self.assertEqual(contents("new.kvtwist"), expected("backup"))
        self.assertEqual(self.kvcli("check", "new.kvtwist")[0], 0)
