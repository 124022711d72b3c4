"""The storage engine on disk: restarts, damage, and directories that are in use."""

from __future__ import annotations

import ctypes
import os
import stat
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from shutil import rmtree
from types import SimpleNamespace
from typing import Any
from unittest import mock

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.errors import (
    ConfigurationError,
    DiskFull,
    StorageError,
    StoreDamaged,
    StoreFailed,
    StoreLocked,
)
from kvtwist.storage import rocks
from kvtwist.storage.engine import NOT_CACHED, Batch, Engine
from kvtwist.storage.parallel_reads import ParallelReads
from kvtwist.storage.rocks import BLOCK_CACHE_BYTES, RocksEngine
from tests.storage.contract import END, EngineContract, ReadContract, batch_of
from tests.storage.standstill import committing, kept_pace, steps_during

SLOW_BYTES_PER_SECOND = 100_000


def allocated_bytes():
    """What native code holds of the C heap. `tracemalloc` does not see it."""

    class Info(ctypes.Structure):
        _fields_ = (("counts", ctypes.c_size_t * 10),)

    if not (mallinfo := getattr(ctypes.CDLL(None), "mallinfo2", None)):
        raise SkipTest("this needs glibc 2.33")
    mallinfo.restype = Info
    return mallinfo().counts[7]  # uordblks


@contextmanager
def without_free_space(engine):
    """Writes find the disk full, and so does an opening for writes after its check for free
    space."""
    opened = engine._open

    def open_if_read_only(read_only=False):
        if not read_only:
            raise DiskFull("the disk is full")
        return opened(read_only)

    full = mock.Mock(side_effect=DiskFull("the disk is full"))
    with mock.patch.multiple(engine, _open=open_if_read_only, _write=full):
        yield


class Directories(SynchronousTestCase):
    """Creates a new directory for each engine."""

    def setUp(self) -> None:
        self.top = Path(tempfile.mkdtemp(prefix="kvtwist-test-"))
        self.addCleanup(rmtree, self.top)
        self.number = 0

    def new_directory(self) -> Path:
        self.number += 1
        return self.top / f"store-{self.number}"

    def opened(self, directory: Path) -> RocksEngine:
        engine = RocksEngine(directory)
        self.addCleanup(engine.close)
        return engine


class RocksEngineTests(EngineContract, Directories):
    def make_engine(self) -> Engine:
        return self.opened(self.new_directory())


class ReadOnlyTests(ReadContract, Directories):
    """The data is in table files, and in no cache."""

    def make_engine(self) -> Engine:
        return self.opened(self.new_directory())

    def for_reads(self, engine):
        engine.close()
        reader = RocksEngine(engine._directory, read_only=True)
        self.addCleanup(reader.close)
        return reader


class ReopenedOnAFullDiskTests(ReadOnlyTests):
    def for_reads(self, engine):
        with without_free_space(engine):
            self.assertRaises(DiskFull, engine.reopen)
        return engine


class WaitTests(Directories):
    def test_only_time_without_work_counts_as_a_wait(self) -> None:
        engine, clocks = self.opened(self.new_directory()), SimpleNamespace(wall=0.0, cpu=0.0)
        cpu, wall = (lambda: clocks.cpu), (lambda: clocks.wall)
        self.patch(
            rocks, "time", SimpleNamespace(monotonic=wall, thread_time=cpu, process_time=cpu)
        )

        def spend(keys: Any = ()) -> list[None]:
            clocks.wall, clocks.cpu = clocks.wall + 5, clocks.cpu + 3
            return [None] * len(keys)

        self.patch(engine, "_read", spend)
        engine.get_many([b"key"])
        self.assertEqual(engine.waited_seconds, 2)
        with engine.view():
            spend()
        self.assertEqual(engine.waited_seconds, 4)


class CloseTests(Directories):
    def test_the_reading_threads_end_before_the_database_closes(self) -> None:
        engine, found = RocksEngine(self.new_directory()), []
        self.patch(ParallelReads, "close", lambda _: found.append(engine.get(b"a")))
        engine.commit(batch_of(("put", b"a", b"1")), sync=False)
        engine.close()
        self.assertEqual(found, [b"1"])


class RestartTests(Directories):
    def test_what_was_committed_is_there_again(self) -> None:
        """Committed data is there after a restart."""
        directory = self.new_directory()
        engine = RocksEngine(directory)
        engine.commit(batch_of(("put", b"a", b"1"), ("put", b"b", b"2")), sync=True)
        engine.close()
        self.assertEqual(list(self.opened(directory).scan(b"", END)), [(b"a", b"1"), (b"b", b"2")])

    def test_cache_and_filters_outlast_a_restart(self) -> None:
        """After a restart, the database still has its cache and its filters."""
        directory = self.new_directory()
        RocksEngine(directory).close()
        engine = self.opened(directory)
        capacity = engine._database.property_int_value("rocksdb.block-cache-capacity")
        self.assertEqual(capacity, BLOCK_CACHE_BYTES)
        engine.resize_cache(3 << 20)
        capacity = engine._database.property_int_value("rocksdb.block-cache-capacity")
        self.assertEqual(capacity, 3 << 20)
        batch = Batch()
        for number in range(0, 2000, 2):
            batch.put(b"%04d" % number, b"v")
        engine.commit(batch, sync=False)
        engine.compact(b"", END)
        again = [engine.get_cached(b"%04d" % number) for number in range(1, 2000, 2)]
        self.assertGreater(again.count(None), 950)

    def test_synced_is_there_after_a_kill(self) -> None:
        """A process that is killed right after a synced commit loses nothing."""
        directory = self.new_directory()
        program = (
            "import os, sys; from pathlib import Path\n"
            "from kvtwist.storage.engine import Batch\n"
            "from kvtwist.storage.rocks import RocksEngine\n"
            "engine = RocksEngine(Path(sys.argv[1])); batch = Batch(); batch.put(b'a', b'1')\n"
            "engine.commit(batch, sync=True); os.kill(os.getpid(), 9)"
        )
        done = subprocess.run([sys.executable, "-c", program, str(directory)], check=False)
        self.assertEqual(done.returncode, -9)
        self.assertEqual(self.opened(directory).get(b"a"), b"1")

    def test_a_torn_tail_is_what_a_crash_leaves(self) -> None:
        """S7: a write that a crash interrupted is dropped, and the earlier ones are kept."""
        directory = self.committed_one_by_one(10)
        log = self.write_ahead_log(directory)
        os.truncate(log, log.stat().st_size - 5)
        keys = [key for key, _ in self.opened(directory).scan(b"", END)]
        self.assertEqual(keys, [b"%02d" % number for number in range(9)])

    def test_damage_in_the_middle_is_not_passed_over(self) -> None:
        """S7: damage in the middle of the log is an error. RocksDB's default would silently drop
        everything after it."""
        directory = self.committed_one_by_one(200)
        log = self.write_ahead_log(directory)
        data = bytearray(log.read_bytes())
        data[len(data) // 2] ^= 0x10
        log.write_bytes(data)
        with self.assertRaises(StoreDamaged) as caught:
            RocksEngine(directory)
        self.assertIn("damaged", str(caught.exception))

    def test_after_a_refusal_the_directory_is_free(self) -> None:
        """If the database does not open, the directory is not locked."""
        directory = self.committed_one_by_one(200)
        log = self.write_ahead_log(directory)
        whole = log.read_bytes()
        log.write_bytes(whole[:1000] + b"\xff" + whole[1001:])
        self.assertRaises(StorageError, RocksEngine, directory)
        log.write_bytes(whole)
        self.assertEqual(len(list(self.opened(directory).scan(b"", END))), 200)

    def committed_one_by_one(self, count: int) -> Path:
        directory = self.new_directory()
        engine = RocksEngine(directory)
        for number in range(count):
            batch = Batch()
            batch.put(b"%02d" % number, b"v" * 50)
            engine.commit(batch, sync=True)
        # Copy the store without closing it, as a crash leaves it. Closing may delete the log.
        copy = self.new_directory()
        copy.mkdir(mode=0o700)
        for path in directory.iterdir():
            (copy / path.name).write_bytes(path.read_bytes())
        engine.close()
        return copy

    def write_ahead_log(self, directory: Path) -> Path:
        (log,) = (path for path in directory.glob("*.log") if path.stat().st_size)
        return log


class ReopeningTests(Directories):
    """S8: views and reads while the database is reopened."""

    def setUp(self) -> None:
        super().setUp()
        self.engine = self.opened(self.new_directory())
        self.engine.commit(batch_of(("put", b"a", b"1"), ("put", b"b", b"2")), sync=True)

    def test_a_view_does_not_prevent_reopening(self) -> None:
        """An open view does not prevent reopening."""
        with self.engine.view() as view:
            scans = [view.scan(b"", END), self.engine.scan(b"", END)]
            for scan in scans:
                next(scan)
            self.engine.reopen()
            for scan in scans:
                self.assertRaises(StoreFailed, next, scan)
            self.assertRaises(StoreFailed, view.get, b"a")
        self.assertEqual(self.engine.get(b"a"), b"1")

    def test_a_view_does_not_prevent_closing(self) -> None:
        """An open view does not prevent closing, so a restart in the same process works."""
        with self.engine.view():
            self.engine.close()
            directory = self.top / "store-1"
            self.assertEqual(self.opened(directory).get(b"a"), b"1")

    def test_reads_work_while_there_is_no_space(self) -> None:
        """S2: the database is closed only when there is enough space to open it again. Until then,
        reads work."""
        self.patch(rocks, "RECOVERY_BYTES", 1 << 60)
        self.assertRaises(DiskFull, self.engine.reopen)
        self.assertEqual(self.engine.get(b"a"), b"1")
        self.assertEqual(self.engine.get_cached(b"b"), b"2")
        self.patch(rocks, "RECOVERY_BYTES", 0)
        self.engine.reopen()
        self.assertEqual(self.engine.get(b"a"), b"1")

    def test_reads_work_if_the_space_is_gone_again(self) -> None:
        """S2: reads also work if the space is gone again when the database opens."""
        with without_free_space(self.engine):
            self.assertRaises(DiskFull, self.engine.reopen)
        self.assertEqual(self.engine.get(b"a"), b"1")
        self.engine.reopen()
        self.engine.commit(batch_of(("put", b"c", b"3")), sync=True)
        self.assertEqual(self.engine.get_cached(b"c"), b"3")

    def test_lookups_leak_no_memory(self) -> None:
        """A leak would take at least 32 bytes for each call."""
        for look_up in (self.engine.get_cached, self.engine.get):
            for key in (b"a", b"absent"):
                look_up(key)
                before = allocated_bytes()
                for _ in range(5000):
                    look_up(key)
                self.assertLess(allocated_bytes() - before, 16 * 5000, (look_up, key))

    def test_get_cached_while_the_database_is_closed(self) -> None:
        """While the database is closed, `get_cached` answers "not cached", and raises no error."""
        told: list[object] = []
        database, engine = self.engine._database, self.engine

        class Closing:
            live_files, property_int_value = database.live_files, database.property_int_value

            def close(self) -> None:
                told.append(engine.get_cached(b"a"))
                database.close()

        engine._database = Closing()
        engine.reopen()
        self.assertEqual(told, [NOT_CACHED])
        self.assertEqual(engine.get(b"a"), b"1")
        self.engine._database.close()
        self.assertIs(self.engine.get_cached(b"a"), NOT_CACHED)


class StallTests(Directories):
    def test_while_a_write_has_to_wait(self) -> None:
        """R8: when RocksDB delays writes because the disk is slow, the rest of the process
        continues."""
        self.patch(rocks, "WRITE_BUFFER_BYTES", 64 << 10)
        ordinary = rocks._options

        def slow(cache) -> Any:
            options = ordinary(cache)
            options.set_ratelimiter(SLOW_BYTES_PER_SECOND, 100_000, 10)
            return options

        self.patch(rocks, "_options", slow)
        engine = self.opened(self.new_directory())
        steps = steps_during(lambda number: committing(engine, number, 30_000), 12)
        self.assertEqual({*kept_pace(steps)}, {True}, steps)
        self.assertEqual(len(list(engine.scan(b"", END))), 12)


class Slowed:
    """A database that limits the rate of writes, as RocksDB does (its ``GetDelay``). An attempt
    that comes too early extends the wait by the time of its whole batch."""

    def __init__(self, bytes_per_second: int, size_bytes: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._size_bytes = size_bytes
        self._refilled_at = 0.0
        self.now = 0.0
        self.tries = 0

    def write(self, writes: Any, options: Any) -> None:
        self.tries += 1
        credit_bytes = max(0.0, self.now - self._refilled_at) * self._bytes_per_second
        if credit_bytes < self._size_bytes:
            lacking_bytes = self._size_bytes - credit_bytes
            begin = max(self._refilled_at, self.now)
            self._refilled_at = begin + lacking_bytes / self._bytes_per_second
            raise Exception("Result incomplete: Write stall")

    def flush_wal(self, sync: bool) -> None:
        """There is nothing to sync."""

    def property_int_value(self, name: str) -> int:
        return self._bytes_per_second

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        assert self.now < 1000, "it is never let in"


class SlowedTests(Directories):
    def test_a_batch_that_takes_long(self) -> None:
        """A delayed batch is not retried too early. Otherwise each attempt would extend the wait,
        and none would succeed."""
        for bytes_per_second in (1_000, 15_000, 30_000, 1_000_000):
            engine = self.opened(self.new_directory())
            database = Slowed(bytes_per_second, 20_000)
            self.patch(rocks, "time", database)
            ordinary, engine._database = engine._database, database
            try:
                committing(engine, 1, 20_000 - 1)
            finally:
                engine._database = ordinary
            self.assertLess(database.now, 3 * 20_000 / bytes_per_second)
            self.assertLessEqual(database.tries, 3)

    def test_a_stall_without_end(self) -> None:
        """After a background error, with nothing running that could end it, a stall is a full
        disk. Otherwise the store could never be closed."""
        engine, database = self.opened(self.new_directory()), Slowed(1, 20_000)
        self.patch(database, "property_int_value", lambda name: int("errors" in name))
        self.patch(rocks, "time", database)
        ordinary, engine._database = engine._database, database
        try:
            self.assertRaises(DiskFull, engine.commit, Batch(), sync=True)
        finally:
            engine._database = ordinary


class DirectoryTests(Directories):
    def test_reserved_blocks_are_not_free_for_root(self) -> None:
        """Root in a user namespace may not use them."""
        engine = self.opened(self.new_directory())
        disk = SimpleNamespace(f_frsize=4096, f_bfree=30, f_bavail=10)
        self.patch(os, "geteuid", lambda: 0)
        self.patch(os, "statvfs", lambda _: disk)
        self.assertEqual(engine.free_bytes(), 10 * 4096)

    def test_other_users_cannot_look_in(self) -> None:
        """Other users cannot read the directory."""
        directory = self.new_directory()
        self.opened(directory)
        self.assertEqual(stat.S_IMODE(directory.stat().st_mode), 0o700)
        self.assertEqual(stat.S_IMODE((directory / "lock").stat().st_mode), 0o600)

    def test_a_second_process_is_refused(self) -> None:
        """A second process is refused, and the error names the first one."""
        directory = self.new_directory()
        self.opened(directory)
        with self.assertRaises(StoreLocked) as caught:
            RocksEngine(directory)
        self.assertIn(f"(process {os.getpid()})", str(caught.exception))
        self.assertIn(str(directory), str(caught.exception))

    def test_the_lock_names_the_process_that_writes(self) -> None:
        """The error names only a process that has the lock, and never an earlier one."""
        directory = self.new_directory()
        engine = RocksEngine(directory)
        lock = directory / "lock"
        self.assertEqual(lock.read_text(), f"{os.getpid()}\n")
        engine.close()
        self.assertEqual(lock.read_text(), "")
        lock.write_text("1")  # a killed writer leaves its id
        reader = RocksEngine(directory, read_only=True)
        self.addCleanup(reader.close)
        with self.assertRaises(StoreLocked) as caught:
            RocksEngine(directory)
        self.assertNotIn("process 1", str(caught.exception))
        self.assertEqual(lock.read_text(), "1")

    def test_links(self) -> None:
        """A directory with a link is refused, and the file behind the link is not changed."""
        text = self.top / "text"
        text.write_text("precious")
        for name in ("lock", "marks.new", "rocksdict-config.json"):
            for read_only in (True, False):
                directory = self.new_directory()
                RocksEngine(directory).close()
                (directory / name).unlink(missing_ok=True)
                (directory / name).symlink_to(text)
                with self.assertRaises(ConfigurationError) as caught:
                    RocksEngine(directory, read_only=read_only)
                self.assertIn(f"{directory / name} is a link", str(caught.exception))
                self.assertEqual(text.read_text(), "precious")

    def test_pipes(self) -> None:
        """A named pipe in the directory is refused. To open it could take for ever."""
        for name in ("lock", "000009.log"):
            for read_only in (True, False):
                directory = self.new_directory()
                RocksEngine(directory).close()
                (directory / name).unlink(missing_ok=True)
                os.mkfifo(directory / name)
                with self.assertRaises(ConfigurationError) as caught:
                    RocksEngine(directory, read_only=read_only)
                self.assertIn(f"{directory / name} is not a regular file", str(caught.exception))

    def test_a_file_instead_of_a_directory(self) -> None:
        """A file is refused as a data directory, and not changed."""
        file = self.top / "file"
        file.write_text("precious")
        with self.assertRaises(ConfigurationError) as caught:
            RocksEngine(file)
        said = f"{file} is a file, not a directory: use another name, or remove the file"
        self.assertEqual(str(caught.exception), said)
        self.assertEqual(file.read_text(), "precious")

    def test_other_users_can_write(self) -> None:
        """A directory in which other users can write is refused, and not changed."""
        self.patch(os, "getgroups", list)
        self.patch(os, "getegid", lambda: -1)
        for mode in (0o777, 0o770, 0o702):
            directory = self.new_directory()
            RocksEngine(directory).close()
            directory.chmod(mode)
            with self.assertRaises(ConfigurationError) as caught:
                RocksEngine(directory)
            self.assertIn(f"chmod 700 {directory}", str(caught.exception))
            self.assertEqual(stat.S_IMODE(directory.stat().st_mode), mode)

    def test_other_users_can_read(self) -> None:
        """A directory that other users can read is closed to them at the next start."""
        directory = self.new_directory()
        directory.mkdir()
        directory.chmod(0o755)
        self.opened(directory)
        self.assertEqual(stat.S_IMODE(directory.stat().st_mode), 0o700)

    def test_a_volume(self) -> None:
        """It has ``lost+found``, and Kubernetes' ``fsGroup`` opens all of it to our group."""
        directory = self.new_directory()
        (directory / "lost+found").mkdir(parents=True)
        RocksEngine(directory).close()
        for path in (directory, *directory.iterdir()):
            path.chmod(0o2770 if path.is_dir() else 0o660)
        self.opened(directory)

    def test_a_volume_of_root(self) -> None:
        """Its mode stays, because only its owner may change that."""
        if os.geteuid():
            self.skipTest("only root can make one")
        directory = self.new_directory()
        directory.mkdir()
        directory.chmod(0o2775)
        self.patch(os, "geteuid", lambda: 1000)
        self.opened(directory)
        self.assertEqual(stat.S_IMODE(directory.stat().st_mode), 0o2775)

    def test_a_directory_of_another_user(self) -> None:
        """A directory of another user is refused."""
        directory = self.new_directory()
        RocksEngine(directory).close()
        me = os.geteuid()
        self.patch(os, "geteuid", lambda: me + 1)
        with self.assertRaises(ConfigurationError) as caught:
            RocksEngine(directory)
        self.assertIn(f"{directory} belongs to user {me}", str(caught.exception))
        if me == 0:  # as after a restore by root, whose files are root's too
            self.assertIn(f"chown -R 1 {directory}", str(caught.exception))

    def test_a_directory_with_other_files(self) -> None:
        """A directory with other files, such as a git checkout, is refused."""
        directory = self.new_directory()
        directory.mkdir(mode=0o700)
        (directory / "notes.txt").write_text("notes")
        with self.assertRaises(ConfigurationError) as caught:
            RocksEngine(directory)
        self.assertIn(f"{directory} has files in it", str(caught.exception))
        self.assertEqual([path.name for path in directory.iterdir()], ["notes.txt"])

    def test_a_store_without_its_lock_file(self) -> None:
        """The error must not invite an operator to wipe the data."""
        directory = self.new_directory()
        RocksEngine(directory).close()
        (directory / "lock").unlink()
        error = self.assertRaises(ConfigurationError, RocksEngine, directory)
        self.assertIn(f"touch {directory}/lock", str(error))
        (directory / "lock").touch()
        self.opened(directory)

    def test_a_first_start_that_was_killed(self) -> None:
        """After a killed first start, the next start works."""
        directory = self.new_directory()
        directory.mkdir(mode=0o700)
        for name in ("lock", "LOG", "LOCK", "IDENTITY", "000001.dbtmp"):
            (directory / name).touch()
        self.opened(directory)

    def test_errors_while_it_runs_name_no_path(self) -> None:
        """Errors of a running engine have no path, because every client can read them."""
        directory = self.new_directory()
        engine = self.opened(directory)

        class Full:
            def write(self, *_: object) -> None:
                raise Exception(f"IO error: No space left on device: {directory}/000004.log")

        ordinary, engine._database = engine._database, Full()
        try:
            full = self.assertRaises(DiskFull, engine.commit, Batch(), sync=True)
        finally:
            engine._database = ordinary
        self.assertIn("No space left on device: 000004.log", str(full))
        self.patch(rocks, "RECOVERY_BYTES", 1 << 60)
        full = self.assertRaises(DiskFull, engine.reopen)
        self.assertNotIn(str(self.top), str(full))

    def test_closed_it_is_free(self) -> None:
        """A closed directory can be opened again at once."""
        directory = self.new_directory()
        RocksEngine(directory).close()
        self.opened(directory)

    def test_it_can_be_closed_twice(self) -> None:
        """Closing twice is no error."""
        engine = RocksEngine(self.new_directory())
        engine.close()
        engine.close()
