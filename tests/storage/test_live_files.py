"""A store on RocksDB fails when its files are taken away, and only then."""

import errno
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from unittest import mock

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import DiskFull, OutcomeUnknown, StoreFailed
from kvtwist.storage.engine import Batch
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.store import SPACE_SECONDS, Store, StoreCondition
from tests.storage.test_store import Slow, put

REPLACING_PROGRAM = """
import pathlib, shutil, sys
from kvtwist.storage.rocks import RocksEngine
path, other = map(pathlib.Path, sys.argv[1:])
shutil.copytree(path, other)
engine = RocksEngine(path)
shutil.rmtree(path)
shutil.copytree(other, path)
assert engine.lost_files()
engine.close()
"""


def failing(function, number=errno.EMFILE):
    return mock.patch.object(os, function, side_effect=OSError(number, os.strerror(number)))


def files_in(directory):
    return {each.name: each.read_bytes() for each in directory.iterdir()}


class FilesCase(SynchronousTestCase):
    def setUp(self):
        top = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, top)
        self.path, self.other = top / "data", top / "other"
        self.engine = RocksEngine(self.path)
        self.addCleanup(self.engine.close)
        self.engine.commit(put(b"in a table"), sync=False)
        self.flush()
        self.engine.commit(put(b"in the log"), sync=False)
        self.start()

    def start(self):
        self.clock, self.writer, self.reader, self.failures = Clock(), Slow(), Slow(), []
        self.store = Store(self.clock, self.engine, self.writer, self.reader, None, Slow())
        self.store.on_failed(self.failures.append)
        self.store.keep_reserve(1)
        self.store.watch_space()

    def flush(self):
        self.engine.compact(b"", b"\xff")

    def probe(self):
        self.clock.advance(SPACE_SECONDS)
        while self.reader.jobs:
            self.reader.work()

    def delete(self, pattern):
        for path in self.path.glob(pattern):
            path.unlink()

    def fill_disk(self):
        with mock.patch.object(self.engine, "commit", side_effect=DiskFull("the disk is full")):
            written = self.store.write(put(b"k"), at_once=True)
            self.writer.work()
        self.failureResultOf(written, OutcomeUnknown)

    def assert_fails(self, why):
        self.probe()
        self.assertIs(self.store.condition, StoreCondition.FAILED)
        self.probe()
        (failure,) = self.failures
        self.assertRegex(str(failure), f"deleted, moved or replaced.*{why}")
        self.failureResultOf(self.store.write(put(b"k")), StoreFailed)

    def assert_sound(self):
        self.probe()
        self.assertEqual((self.store.problem, self.store.why_unknown()), ("", ""))


class LossTests(FilesCase):
    def test_deleted(self):
        shutil.rmtree(self.path)
        self.assert_fails("lock is missing")

    def test_emptied(self):
        self.delete("*")
        self.assert_fails("lock is missing")

    def test_a_moved_directory_keeps_its_data(self):
        self.path.rename(self.other)
        self.assert_fails("lock is missing")
        self.engine.close()
        moved = RocksEngine(self.other)
        self.addCleanup(moved.close)
        self.assertEqual(moved.get_many([b"in a table", b"in the log"]), [b"value"] * 2)

    def test_a_replacement_is_left_as_it_is(self):
        shutil.copytree(self.path, self.other)
        self.flush()
        shutil.rmtree(self.path)
        self.other.rename(self.path)
        before = files_in(self.path)
        self.assert_fails("lock was replaced")
        self.engine.close()
        self.assertEqual(files_in(self.path), before)

    def test_a_replacement_just_before_the_stop_is_left_as_it_is(self):
        shutil.copytree(self.path, self.other)
        self.flush()
        shutil.rmtree(self.path)
        shutil.copytree(self.other, self.path)
        closed = self.store.close()
        self.writer.work()
        self.assertEqual(files_in(self.path), files_in(self.other))
        self.successResultOf(closed)

    def test_a_replacement_is_left_as_it_is_when_python_exits(self):
        self.engine.close()
        command = [sys.executable, "-c", REPLACING_PROGRAM, self.path, self.other]
        subprocess.run(command, check=True, timeout=60)
        self.assertEqual(files_in(self.path), files_in(self.other))

    def test_overwritten_by_an_old_copy(self):
        shutil.copytree(self.path, self.other)
        self.engine.commit(put(b"lost"), sync=True)
        self.probe()
        shutil.copytree(self.other, self.path, dirs_exist_ok=True)
        self.engine.commit(put(b"after a hole"), sync=True)
        self.assert_fails("log was overwritten")

    def test_overwritten_by_a_copy_of_an_earlier_run(self):
        shutil.copytree(self.path, self.other)
        self.engine.reopen()
        self.probe()
        shutil.copytree(self.other, self.path, dirs_exist_ok=True)
        self.assert_fails("CURRENT was replaced")

    def test_only_the_log(self):
        self.delete("*.log")
        self.assert_fails("log is missing")

    def test_a_log_that_no_probe_has_seen(self):
        self.flush()
        self.delete("*.log")
        self.assert_fails("log is missing")

    def test_the_log_is_replaced_by_its_copy(self):
        (log,) = self.path.glob("*.log")
        shutil.copy(log, self.other).replace(log)
        self.assert_fails("log was replaced")

    def test_only_the_tables(self):
        self.delete("*.sst")
        self.assert_fails("sst is missing")

    def test_only_the_manifest(self):
        self.delete("MANIFEST-*")
        self.assert_fails(r"MANIFEST-\d+ is missing")

    def test_only_current(self):
        self.delete("CURRENT")
        self.assert_fails("CURRENT is missing")

    def test_without_free_descriptors(self):
        self.delete("*")
        with failing("open"), failing("listdir"):
            self.assert_fails("lock is missing")

    def test_on_a_disk_of_unknown_size(self):
        self.patch(self.engine, "capacity_bytes", int)
        self.start()
        self.delete("*")
        self.assert_fails("lock is missing")

    def test_writes_in_flight_are_not_acknowledged(self):
        running = self.store.write(put(b"a"), at_once=True)
        waiting = self.store.write(put(b"b"))
        self.delete("*")
        self.assert_fails("lock is missing")
        self.writer.work()
        self.failureResultOf(running, OutcomeUnknown)
        self.failureResultOf(waiting, StoreFailed)
        self.assertEqual(len(self.failures), 1)

    def test_emptying_a_full_disk_makes_no_new_database(self):
        self.fill_disk()
        self.delete("*")
        self.assert_fails("lock is missing")
        self.assertEqual(os.listdir(self.path), [])


class SoundTests(FilesCase):
    def test_a_probe_that_fails_is_unknown(self):
        for function in ("open", "listdir", "statvfs"):
            with failing(function):
                self.probe()
            self.assertEqual(self.store.why_unknown(), "[Errno 24] Too many open files")
            self.assert_sound()

    def test_a_probe_that_hangs_is_unknown(self):
        self.clock.pump([1] * 12)
        self.assertIn("has not answered", self.store.why_unknown())
        self.assert_sound()

    def test_a_full_store_reopens_only_after_a_check(self):
        self.fill_disk()
        with failing("listdir"):
            self.probe()
        self.assertIs(self.store.condition, StoreCondition.FULL)
        self.assert_sound()
        self.assert_sound()

    def test_a_last_check_that_cannot_be_made_is_logged(self):
        closed = self.store.close()
        with failing("listdir"), capturedLogs() as events:
            self.writer.work()
        self.successResultOf(closed)
        self.assertIn("without a check", " ".join(map(formatEvent, events)))

    def test_a_size_that_cannot_be_measured(self):
        with failing("scandir"):
            self.assertRaises(StoreFailed, self.engine.size_bytes)

    def test_other_files_and_metadata_may_change(self):
        for name in ("node.log", "2026-12-31.log"):
            (self.path / name).write_text("a line")
            self.assert_sound()
            self.delete(name)
        self.delete("LOG*")
        for path in self.path.iterdir():
            path.touch()
            path.chmod(0o660)
        self.assert_sound()

    def test_rocksdb_replaces_its_files_during_checks(self):
        def churn():
            for number in range(30):
                batch = Batch() if number % 3 else put(b"k")
                batch.delete_range(b"", b"j")
                self.engine.commit(batch, sync=False)
                self.flush()

        thread = threading.Thread(target=churn)
        thread.start()
        self.addCleanup(thread.join)
        while thread.is_alive():
            self.assertEqual(self.engine.lost_files(), "")
        self.assert_sound()
