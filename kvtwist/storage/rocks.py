"""The storage engine on disk: RocksDB, through ``rocksdict``. Only this module knows them.

The important decisions:

* A batch is durable when `RocksEngine.commit` returns with *sync*: RocksDB has called ``fdatasync``
  on its write-ahead log. On macOS that leaves the data in the drive's cache, which is flushed next.
* Writing and syncing are two calls. ``rocksdict`` releases the GIL only during the second one, and
  the reactor stands still while the GIL is held (R8). So the first call must not wait. It does not
  sync, and when RocksDB has no room in memory, it fails and is repeated. It can still wait for the
  operating system, if the disk is frozen.
* So other threads can read a batch before it is durable, and also after a failed sync. This is
  safe. A running node reads only the results of entries that a majority has. It reads terms, votes
  and logs only at the start and after `reopen`, and then everything that is found is synced first.
* After a crash the end of the write-ahead log may be incomplete; recovery accepts that, and no
  other damage. RocksDB's default would silently drop everything after a damaged record (S7).
* After a failed commit the engine must not be used again (S1). The exception is a full disk: then
  the database is opened again, as after a crash (S8).
"""

from __future__ import annotations

import errno
import os
import sys
import tempfile
import threading
import time
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any
from weakref import WeakSet

from kvtwist.core.backoff import backoff
from kvtwist.errors import DiskFull, StorageError, StoreDamaged, StoreFailed
from kvtwist.storage.installed import check_rocksdict, has_rocksdict

if sys.platform == "win32":  # which also lacks the modules below
    check_rocksdict()

import resource

if has_rocksdict():  # what only reads backups imports this module, too
    import rocksdict

from kvtwist.storage.disk_reserve import (
    RESERVE_BYTES_MAX,
    compaction_bytes_max,
    default_reserve_bytes,
)
from kvtwist.storage.engine import BLOCK_CACHE_BYTES, NOT_CACHED, Batch, EngineView, NotCached
from kvtwist.storage.fatal_damage import check_framing
from kvtwist.storage.live_files import LiveFiles, Needed
from kvtwist.storage.lock import DirectoryLock
from kvtwist.storage.parallel_reads import ParallelReads
from kvtwist.storage.sync import flush_drive

WRITE_BUFFER_BYTES = 32 << 20
WAL_BYTES_MAX = 128 << 20
RECOVERY_BYTES = 8 << 20
"""A full database is reopened only if this much space is free, besides the size of its log."""
STALL_SECONDS_MIN, STALL_SECONDS_MAX = 0.001, 0.1
"""The pause between two attempts to write while RocksDB has no room in memory, or limits the rate
of writes."""

_BLOOM_BITS_PER_KEY = 10
_LOG_FILES_KEPT = 2
_BACKGROUND_JOBS = 3
"""One flush and two compactions, so that a long `RocksEngine.compact` does not stall writes."""
_FAMILY = "default"
_REWRITTEN = ("rocksdict-config.json", "LOG")
"""Files that may be written at each opening, also a read-only one."""

_FULL = ("No space left on device", "Disk quota exceeded")
_DAMAGED = ("Corruption",)
_STALLED = "Write stall"
_TOO_MANY_TOMBSTONES = "Too many internal keys skipped"
_ABORTED = "Shutdown in progress"
_BYTES_PER_SECOND = "rocksdb.actual-delayed-write-rate"
_BACKGROUND_ERRORS = "rocksdb.background-errors"
_RUNNING_COMPACTIONS = "rocksdb.num-running-compactions"
_FIRST_LOG = "rocksdb.min-log-number-to-keep"
_STALLS_BEFORE_CHECK = 25
_BUFFER_BYTES_MIN = 1 << 20


class RocksView:
    """Iterators of RocksDB, which show the content from the moment of their creation.

    A RocksDB snapshot would be simpler. But in ``rocksdict`` 0.3, iterators of a snapshot show the
    current content. An iterator's upper bound is fixed, so there is one for each of *ends*.

    :param ends: sorted; ``None`` last, for an iterator without a bound.
    :param tombstones_max: a scan fails after so many deleted keys in a row; 0 for never.
    """

    def __init__(
        self,
        database: Any,
        directory: Path,
        ends: Sequence[bytes | None],
        tombstones_max: int = 0,
        fills_cache: bool = True,
    ) -> None:
        self._directory = directory
        # RocksDB has bare pointers to these bytes.
        self._ends = [end for end in ends if end is not None]
        self._iterators: list[Any] = []
        self._scans = 0
        with _translated(directory):
            while not self._iterators:
                before = database.latest_sequence_number()
                self._iterators = [
                    database.iter(_read_options(end, tombstones_max, fills_cache)) for end in ends
                ]
                if len(ends) > 1 and database.latest_sequence_number() != before:
                    self._iterators = []  # a commit came between two of them

    def get(self, key: bytes) -> bytes | None:
        for _, value in self.scan(key, key + b"\0"):
            return value
        return None

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """RocksDB's iterator simply ends where data is damaged. Only its ``status`` reports the
        damage."""
        self._scans += 1
        number = self._scans
        # Only this list refers to the iterator, so that `end` can release it at any time.
        iterators, at = self._iterators, bisect_left(self._ends, end)
        try:
            iterators[at].seek(start)
            lowest = self._turn_around(at, end) if reverse else None
            while iterators[at].valid():
                key: bytes = iterators[at].key()
                if key >= end:
                    return
                yield key, iterators[at].value()
                if number != self._scans:
                    raise RuntimeError("a view makes one scan at a time")
                if not reverse:
                    iterators[at].next()
                elif key == lowest:
                    return
                else:
                    iterators[at].prev()
            iterators[at].status()
        except IndexError:
            raise StoreFailed("the store was closed or reopened during this read") from None
        except RuntimeError:
            raise
        except Exception:
            with _translated(self._directory):  # only now: it costs as much as a short scan
                raise

    def _turn_around(self, at: int, end: bytes) -> bytes | None:
        """Go from the lowest key of a range to its highest. Returns the lowest, if there is one.

        A reverse scan stops at that key, so that it steps over no tombstones below its range. A
        bound cannot do that: in ``rocksdict`` 0.3, ``set_iterate_lower_bound`` sets the upper one.
        """
        iterators = self._iterators
        if not iterators[at].valid() or iterators[at].key() >= end:
            return None
        lowest: bytes = iterators[at].key()
        iterators[at].seek_for_prev(end)
        if iterators[at].valid() and iterators[at].key() == end:
            iterators[at].prev()
        return lowest

    def end(self) -> None:
        """Release the iterators. RocksDB closes the database only after all of them are gone."""
        self._iterators.clear()


class RocksEngine:
    """`kvtwist.storage.engine.Engine` in a directory.

    :param directory: created if it is missing, for this user only.
    :param read_only: the directory must exist, and need not be writable. No data is changed.
    :raises ConfigurationError: as `DirectoryLock` does, also when another process has it open, or
        rocksdict is missing.
    :raises StoreDamaged: the database is damaged.
    :raises StoreFailed: the database cannot be opened for another reason.
    """

    def __init__(self, directory: Path, *, read_only: bool = False) -> None:
        check_rocksdict()
        self._directory = directory
        self._cache = rocksdict.Cache(BLOCK_CACHE_BYTES)
        self._no_wait = rocksdict.WriteOptions()
        self._no_wait.no_slowdown = True
        self._views: WeakSet[RocksView] = WeakSet()
        self._compacting = threading.Lock()
        self._parallel_reads = ParallelReads()
        self._loss = ""
        self.waited_seconds = 0.0
        if read_only and not (directory / "CURRENT").is_file():
            raise StoreFailed(f"{directory} has no database in it")
        with ExitStack() as held:
            try:
                self._lock = DirectoryLock(directory, read_only=read_only)
                held.callback(self._lock.close)
                if read_only and not _is_writable(directory):
                    self._directory = held.enter_context(_linked(directory))
            except OSError as error:
                why = error.strerror
                if error.errno == errno.EROFS:
                    why = f"{why} (under systemd, add it to the unit's ReadWritePaths=)"
                raise StoreFailed(f"{directory} cannot be used: {why}") from error
            try:
                self._database = self._open(read_only)
            except StorageError as error:
                raise type(error)(f"{directory}: {error}") from error
            self._held = held.pop_all()

    def get(self, key: bytes) -> bytes | None:
        (value,) = self.get_many((key,))
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        began = time.monotonic() - time.thread_time()
        values = self._parallel_reads.run(self._read, keys)
        self.waited_seconds += max(0.0, time.monotonic() - time.thread_time() - began)
        return values

    def _read(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """``rocksdict`` releases the GIL only for lists of keys, so `get` uses this too."""
        with _translated(self._directory):
            values: list[bytes | None] = self._database.get(list(keys))
            return values

    def get_cached(self, key: bytes) -> bytes | NotCached | None:
        """Return the value if it is in memory, or ``None`` if the key certainly does not exist."""
        database = self._database
        # A read-only RocksDB reports a key that it has not cached as found, with an empty value.
        if database is None or self._is_read_only:
            return NOT_CACHED
        try:
            # With `fetch`, rocksdict 0.3.29 leaks 32 bytes for each key that does not exist.
            if not database.key_may_exist(key):
                return None
            may_exist, value = database.key_may_exist(key, fetch=True)
        except rocksdict.DbClosedError:
            return NOT_CACHED  # another thread is reopening the database
        except Exception:
            # A `with` around each call would be slow: each read and write calls this.
            with _translated(self._directory):
                raise
        if value is not None:
            found: bytes = value
            return found
        return NOT_CACHED if may_exist else None

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._new_view([end]).scan(start, end, reverse)

    def scan_uncached(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._new_view([end], fills_cache=False).scan(start, end)

    def first_keys(
        self, start: bytes, end: bytes, count: int, tombstones_max: int
    ) -> tuple[list[bytes], bool]:
        keys: list[bytes] = []
        try:
            for key, _ in self._new_view([end], tombstones_max).scan(start, end):
                keys.append(key)
                if len(keys) == count:
                    return keys, False
        except StoreFailed as error:
            if _TOO_MANY_TOMBSTONES not in str(error.__cause__):
                raise
            return keys, False
        return keys, True

    def commit(self, batch: Batch, *, sync: bool) -> None:
        attempt = 0
        # Write empty batches too. After a failure RocksDB refuses a write, but perhaps not a sync
        # (S1).
        while not self._write(batch):
            if attempt >= _STALLS_BEFORE_CHECK:
                self._check_stall()
            self._wait(batch.size_bytes, backoff(attempt, STALL_SECONDS_MIN, STALL_SECONDS_MAX))
            attempt += 1
        if sync:
            try:
                self._database.flush_wal(True)
                flush_drive(self._lock.fileno())
            except Exception:
                with _translated(self._directory):  # around each call it would be slow
                    raise

    def _write(self, batch: Batch) -> bool:
        """Write *batch* without sync. ``False`` if RocksDB would have to wait; then nothing was
        written."""
        try:
            self._database.write(_writes(batch), self._no_wait)
        except Exception as error:
            if _STALLED in str(error):
                return False
            self._files.is_appending = False
            with _translated(self._directory):
                raise
        return True

    def _check_stall(self) -> None:
        """Background work that lacks free space need not fail a write. Writes would then stall for
        ever, and so would the node's stop, which waits for them."""
        with _translated(self._directory):
            has_failed = self._database.property_int_value(_BACKGROUND_ERRORS)
            if has_failed and not self._database.property_int_value(_RUNNING_COMPACTIONS):
                raise DiskFull("the disk is full: RocksDB cannot flush or compact")

    def _wait(self, size_bytes: int, seconds: float) -> None:
        """Wait before the next attempt to write *size_bytes*.

        The wait is *seconds*. But while RocksDB limits the rate of writes, it is twice the time
        that this size takes at that rate. Each attempt that comes too early makes RocksDB extend
        the wait by once that time. So a writer that always came too early would never succeed.
        """
        rate = self._bytes_per_second()
        if not rate:
            time.sleep(seconds)
            return
        end = time.monotonic() + max(seconds, 2 * size_bytes / rate)
        while (left := end - time.monotonic()) > 0 and self._bytes_per_second():
            time.sleep(min(left, STALL_SECONDS_MAX))

    def _bytes_per_second(self) -> int:
        """Return RocksDB's current limit for writes. 0 means no limit, or that writes are
        stopped."""
        with _translated(self._directory):
            rate: int | None = self._database.property_int_value(_BYTES_PER_SECOND)
        return rate or 0

    @contextmanager
    def view(self, *ends: bytes) -> Iterator[EngineView]:
        """Iterators keep the GIL while they wait for the disk. So the whole process is idle then,
        unlike during a wait for the GIL."""
        began = time.monotonic() - time.process_time()
        yield self._new_view([*sorted(ends), None])
        self.waited_seconds += max(0.0, time.monotonic() - time.process_time() - began)

    def _new_view(
        self, ends: Sequence[bytes | None], tombstones_max: int = 0, fills_cache: bool = True
    ) -> RocksView:
        view = RocksView(self._database, self._directory, ends, tombstones_max, fills_cache)
        self._views.add(view)
        return view

    def reopen(self) -> None:
        """Close the database and open it again (S8). All views end.

        Until there is enough space, the old handle stays open for reads. If the space is gone again
        when the database opens, it opens for reads only.
        """
        try:
            loss = self.lost_files()
        except StoreFailed as error:
            raise DiskFull(f"the disk was full, and its state is unknown: {error}") from error
        if loss:  # RocksDB would create an empty database
            raise StoreFailed(loss)
        self._check_free_space()
        with self._without_compaction():
            self._reopen()

    def _reopen(self) -> None:
        self._end_views()
        # `get_cached` must not use a handle that is being closed.
        closing, self._database = self._database, None
        with suppress(Exception):  # it repeats the failed write's error; opening checks the files
            closing.close()
        self._database = closing
        try:
            self._database = self._open()
        except DiskFull:
            self._database = self._open(read_only=True)
            raise

    def _end_views(self) -> None:
        for view in list(self._views):
            view.end()

    def _check_free_space(self) -> None:
        """When RocksDB opens, it writes the content of its log to new files. Check that they
        fit."""
        logs_bytes = sum(path.stat().st_size for path in self._directory.glob("*.log"))
        if self.free_bytes() < logs_bytes + RECOVERY_BYTES:
            raise DiskFull(
                "the disk is full: the store needs "
                f"{(logs_bytes + RECOVERY_BYTES) >> 20:,} MiB to go on"
            )

    def lost_files(self) -> str:
        with _translated(self._directory):
            if not self._loss and (loss := self._files.loss(self._needed)):
                self._loss = (
                    f"the data directory was deleted, moved or replaced while in use ({loss}): "
                    "move it back, or replace this node"
                )
                _abandon(self._database)
        return self._loss

    def _needed(self) -> Needed:
        tables = [each["name"].lstrip("/") for each in self._database.live_files()]
        return Needed(tables, self._database.property_int_value(_FIRST_LOG))

    def resize_cache(self, size_bytes: int) -> None:
        self._cache.set_capacity(size_bytes)

    def free_bytes(self) -> int:
        with _translated(self._directory):
            disk = os.statvfs(self._directory)
        # Reserved blocks never count: root in a user namespace may not use them.
        return disk.f_bavail * disk.f_frsize

    def capacity_bytes(self) -> int:
        with _translated(self._directory):
            disk = os.statvfs(self._directory)
        return disk.f_blocks * disk.f_frsize

    def size_bytes(self) -> int:
        total = 0
        with _translated(self._directory), os.scandir(self._directory) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # RocksDB removes files at any time
                    total += entry.stat().st_size
        return total

    def compact(self, start: bytes, end: bytes) -> None:
        """``rocksdict`` releases the GIL for this, and reports no errors: the next commit does."""
        options = rocksdict.CompactOptions()
        options.set_exclusive_manual_compaction(False)
        # Otherwise a file of tombstones can move to the last level unchanged, and stay there.
        options.set_bottommost_level_compaction(
            rocksdict.BottommostLevelCompaction.force_optimized()
        )
        with self._compacting, suppress(rocksdict.DbClosedError), _translated(self._directory):
            self._database.compact_range(start, end, options)

    @contextmanager
    def _without_compaction(self) -> Iterator[None]:
        """Abort a running `compact`, which can take minutes. The database must be closed next."""
        if not self._compacting.acquire(blocking=False):
            with suppress(rocksdict.DbClosedError):
                self._database.cancel_all_background(False)
            self._compacting.acquire()
        try:
            yield
        finally:
            self._compacting.release()

    def close(self) -> None:
        try:
            self._parallel_reads.close()  # Ctrl-C can leave its threads reading
            self._end_views()
            with (
                self._without_compaction(),
                suppress(rocksdict.DbClosedError),
                _translated(self._directory),
            ):
                if not self._loss:
                    self._database.close()
        except StoreFailed as error:
            # After an abort RocksDB syncs its write-ahead log, but flushes no memtable.
            status = str(error.__cause__)  # RocksDB's errors have no code
            if not status.startswith(_ABORTED) or ";" in status:
                raise
        finally:
            self._held.close()

    def _open(self, read_only: bool = False) -> Any:
        types = rocksdict.AccessType
        access = types.read_only() if read_only else types.read_write()
        check_framing(self._directory)
        options = _options(self._cache)
        _fit_into_reserve(options, self.capacity_bytes() or sys.maxsize)
        # Without options for the family, an existing database has no cache and no filters.
        families = {_FAMILY: options}
        self._files = LiveFiles(self._directory, self._lock.fileno())
        self._files.is_appending, self._is_read_only = not read_only, read_only
        with _translated(self._directory):
            return rocksdict.Rdict(str(self._directory), options, families, access)


def _abandon(database: Any) -> None:
    """Stop a database that has lost files, and keep it from ever being closed.

    Closing writes and deletes files by name, which would damage whatever is in the directory now.
    A global variable would not prevent that, because Python frees those when it exits.
    """
    database.cancel_all_background(False)
    import ctypes  # only now, because some builds of Python lack it

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(database))


def _is_writable(directory: Path) -> bool:
    paths = (directory, *(directory / name for name in _REWRITTEN))
    return all(os.access(path, os.W_OK) for path in paths if path.exists())


@contextmanager
def _linked(directory: Path) -> Iterator[Path]:
    """A temporary directory with links to the files of *directory*, in which ``rocksdict`` can
    write what it insists on."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-links-") as links:
        for path in directory.absolute().iterdir():
            if not path.name.startswith(_REWRITTEN):
                Path(links, path.name).symlink_to(path)
        yield Path(links)


def _writes(batch: Batch) -> Any:
    """Convert *batch* for RocksDB. RocksDB uses up the result."""
    writes = rocksdict.WriteBatch(raw_mode=True)
    batch.copy_to(writes)
    return writes


def _read_options(end: bytes | None, tombstones_max: int, fills_cache: bool = True) -> Any:
    """Iterators hold the GIL. So they must not step over tombstones beyond *end*, nor delete the
    files that they were the last to use."""
    options = rocksdict.ReadOptions()
    options.set_background_purge_on_iterator_cleanup(True)
    if end is not None:
        options.set_iterate_upper_bound(end)
    if not fills_cache:
        options.fill_cache(False)  # type: ignore[call-arg]  # its stub lacks the argument
    if tombstones_max:
        options.set_max_skippable_internal_keys(tombstones_max)
    return options


def _options(cache: Any) -> Any:
    blocks = rocksdict.BlockBasedOptions()
    blocks.set_block_cache(cache)
    blocks.set_bloom_filter(_BLOOM_BITS_PER_KEY, False)
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_paranoid_checks(True)
    options.set_block_based_table_factory(blocks)
    options.set_max_total_wal_size(WAL_BYTES_MAX)
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_keep_log_file_num(_LOG_FILES_KEPT)
    # A quarter of the process's limit, because connections take half. Negative means no limit.
    files_max, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    options.set_max_open_files(min(files_max // 4, 1 << 20))
    return options


def _fit_into_reserve(options: Any, capacity_bytes: int) -> None:
    """RocksDB allocates each new file in full, and a compaction keeps its input until it ends. So
    a small disk gets small files and compactions."""
    share = default_reserve_bytes(capacity_bytes) / RESERVE_BYTES_MAX
    buffer_bytes = min(WRITE_BUFFER_BYTES, max(_BUFFER_BYTES_MIN, int(share * WRITE_BUFFER_BYTES)))
    options.set_write_buffer_size(buffer_bytes)
    options.set_target_file_size_base(int((1 + share) * buffer_bytes))
    options.set_max_bytes_for_level_base(8 * buffer_bytes)
    options.set_max_compaction_bytes(compaction_bytes_max(capacity_bytes))
    options.set_manifest_preallocation_size(buffer_bytes // 8)


@contextmanager
def _translated(directory: Path) -> Iterator[None]:
    """Convert RocksDB's errors, which are plain exceptions with a text.

    The texts name files, but not *directory*, because a node shows them to every program that asks
    for its status.
    """
    try:
        yield
    except StorageError, rocksdict.DbClosedError:
        raise
    except Exception as error:
        text = str(error).replace(f"{directory}/", "").replace(f": '{directory}'", "")
        text = " ".join(text.split())
        if any(sign in text for sign in _FULL):
            raise DiskFull(f"the disk is full: {text}") from error
        if any(sign in text for sign in _DAMAGED):
            raise StoreDamaged(f"the store is damaged: {text}") from error
        raise StoreFailed(f"the store failed: {text}") from error
