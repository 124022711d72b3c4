"""The disks of simulated machines. They can be slow, full or broken, and lose unsynced data in a
crash.

A `Disk` survives the crashes of its machine. A `SimulatedEngine` is a view of it between a start
and a crash. Unsynced writes are in order, as in a write-ahead log, and a crash keeps a first part
of them. A commit that is in progress during a crash is there completely or not at all, with or
without its watermarks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.errors import DiskFull, StorageError, StoreFailed
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.disk_threads import AGAIN
from kvtwist.storage.engine import NOT_CACHED, Batch, EngineView, NotCached
from kvtwist.storage.layout import END, RECORD
from kvtwist.storage.opening import Storage
from kvtwist.storage.revocations import RevocationFile
from kvtwist.storage.store import Store
from kvtwist.storage.watermarks import Watermark, Watermarks
from kvtwist.testing.memory_engine import MemoryEngine
from kvtwist.testing.network import Host


@dataclass(frozen=True, slots=True)
class DiskQuality:
    """The quality of the disks.

    :ivar sync_seconds: the typical time for a commit.
    :ivar read_seconds: the typical time to read data that is not in memory.
    :ivar cold: the share of such lookups.
    :ivar late: the share of reads whose result arrives late, so that commits can overtake it.
    :ivar late_seconds: the longest such delay.
    :ivar record_seconds: the further time for each record that a read gets from the disk.
    """

    sync_seconds: float = 0.002
    read_seconds: float = 0.001
    cold: float = 0.0
    late: float = 0.0
    late_seconds: float = 0.4
    record_seconds: float = 0.0


class PowerLost(Exception):
    """The machine crashes now."""


class Disk:
    """The disk of one machine.

    :ivar synced: data that survives a crash.
    :ivar unsynced: writes that may survive, in their order.
    :ivar marks: the file of watermarks, which is always synced.
    :ivar revoked: the file of revocations, likewise. It needs no space.
    :ivar problem: while it is set, each commit raises it.
    :ivar cold: the share of lookups that need the disk.
    :ivar record_seconds: as in `DiskQuality`.
    :ivar records_read: how many the node has looked up or scanned outside its caches.
    :ivar stalled_until: no sync ends before this time.
    :ivar slow_seconds: the extra time for each commit.
    :ivar capacity_bytes: the size that it reports. A node that starts with 0 keeps no reserve.
    :ivar foreign_bytes: the space that other programs use.
    """

    def __init__(self, random: Random, quality: DiskQuality) -> None:
        self.synced = MemoryEngine()
        self.unsynced: list[Batch] = []
        self.marks: dict[int, Watermark] = {}
        self.revoked: frozenset[str] = frozenset()
        self.problem: StorageError | None = None
        self.cold = quality.cold
        self.record_seconds = quality.record_seconds
        self.records_read = self._records_charged = 0
        self.stalled_until = self.slow_seconds = 0.0
        self.capacity_bytes = self.foreign_bytes = 0
        self.counts: Counter[str] = Counter()
        self.quality = quality
        self._random = random
        self._limbo: list[Batch] = []
        self._writer: SimulatedWorker | None = None
        self._is_losing_power = False

    # -- what engines and workers do ----------------------------------------------------------

    def write(self, batch: Batch) -> bool:
        """Write *batch*. It can be read at once, even if its sync fails."""
        if self.problem is None:
            self.unsynced.append(batch)
        elif self._random.random() < 0.5:
            self._limbo.append(batch)
        else:
            return False
        return True

    def commit(self, sync: bool) -> None:
        """Finish a commit. With *sync*, all earlier writes are synced.

        :raises StorageError: when it fails. Then it is unknown whether the last write is on disk.
        """
        if self.problem is not None:
            raise self.problem
        self.counts["commits"] += 1
        if sync:
            self.counts["syncs"] += 1
            self._keep(len(self.unsynced))

    def raise_to(self, marks: Mapping[int, Watermark]) -> None:
        """Write watermarks, synced."""
        if self._is_losing_power:
            raise PowerLost
        if self.problem is not None:
            raise self.problem
        self.marks.update(marks)

    def reopen(self) -> None:
        """Open the engine again after the disk was full. It finds the earlier writes.

        :raises StorageError: while the disk has an error.
        """
        if self.problem is not None:
            raise self.problem
        self.unsynced += self._limbo
        self._limbo = []

    def sync_seconds(self, now: float) -> float:
        """The time for the next commit."""
        seconds = self.quality.sync_seconds * (0.5 + self._random.random())
        return max(seconds + self.slow_seconds, self.stalled_until - now)

    def read_seconds(self) -> float:
        """The time for the next read."""
        return self.quality.read_seconds * (0.5 + self._random.random())

    def late_seconds(self) -> float:
        """The time until the result of a read arrives. Only now are its records known."""
        seconds = self.record_seconds * (self.records_read - self._records_charged)
        self._records_charged = self.records_read
        if self.quality.late and self._random.random() < self.quality.late:
            self.counts["late reads"] += 1
            seconds += self.quality.late_seconds * self._random.random()
        return seconds

    def is_cold(self) -> bool:
        """Whether the next lookup needs the disk."""
        return self.cold > 0 and self._random.random() < self.cold

    def _keep(self, batches: int) -> None:
        for batch in self.unsynced[:batches]:
            self.synced.commit(batch, sync=True)
        del self.unsynced[:batches]

    # -- what happens to it -------------------------------------------------------------------

    def crash(self, kept: int | None = None) -> None:
        """The machine crashes, whatever the disk is doing.

        :param kept: how many of the unsynced writes are left. By default this is decided by chance,
            also for a commit that is under way.
        """
        if kept is not None:
            self._writer = None
            self._limbo.clear()
            self._keep(kept)
            self.unsynced.clear()
            return
        random, writer, self._writer = self._random, self._writer, None
        if writer is not None and writer.under_way is not None and random.random() < 0.6:
            self._is_losing_power = random.random() < 0.3
            self.counts["commits under a crash"] += 1
            with suppress(PowerLost, StorageError):
                writer.under_way()
            self._is_losing_power = False
        if self._limbo:
            self.unsynced += self._limbo
            self._limbo = []
        there = len(self.unsynced)
        kept = random.choice((0, there, random.randrange(there + 1)))
        self.counts["unsynced writes lost"] += there - kept
        self._keep(kept)
        self.unsynced.clear()

    def copy(self) -> Disk:
        """A snapshot of this disk, with what is synced now."""
        copy = Disk(self._random, self.quality)
        copy.synced.commit(_everything(self.synced), sync=True)
        copy.marks, copy.counts = {**self.marks}, self.counts
        copy.revoked = self.revoked
        return copy

    def open_directory(self, name: str, new_identity: str) -> DataDirectory:
        """The node's data directory on this disk."""
        return DataDirectory(
            Path("disk"),
            lambda _: SimulatedEngine(self),
            name,
            new_identity,
            open_watermarks=lambda _: SimulatedMarks(self),
            open_revocations=lambda _: SimulatedRevocations(self),
        )

    def open(self, host: Host, _: Path, name: str, new_identity: str) -> Storage:
        """`kvtwist.storage.opening.OpenStorage` for this disk."""
        directory = self.open_directory(name, new_identity)
        self._writer = SimulatedWorker(host, lambda: self.sync_seconds(host.network.clock.now))
        reader = SimulatedWorker(host, self.read_seconds, self.late_seconds)
        store = Store(host, directory.engine, self._writer, reader, directory.watermarks)
        side_worker = SimulatedWorker(host, self._writer.takes_seconds)
        return Storage(directory, store, side_worker)


class SimulatedEngine(MemoryEngine):
    """A view of a disk, with all writes since its machine has started.

    :ivar views: the number of open views.
    """

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self._disk = disk
        self.views = 0
        super().commit(_everything(disk.synced), sync=True)

    def get_cached(self, key: bytes) -> bytes | NotCached | None:  # type: ignore[override]
        """Sometimes the key is not in memory."""
        return NOT_CACHED if self._disk.is_cold() else super().get_cached(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        self._disk.records_read += len(keys)
        self.waited_seconds += self._disk.quality.read_seconds + self._disk.record_seconds * len(
            keys
        )
        return super().get_many(keys)

    @contextmanager
    def view(self, *ends: bytes) -> Iterator[EngineView]:
        with super().view() as view:
            self.views += 1
            before = self._disk.records_read
            try:
                yield _CountedView(view, self._disk)
            finally:
                self.views -= 1
                self.waited_seconds += self._disk.record_seconds * (
                    self._disk.records_read - before
                )

    def commit(self, batch: Batch, *, sync: bool) -> None:
        """Like the disk's commit. The writes can be read even if the sync fails."""
        if self._disk.write(batch):
            super().commit(batch, sync=sync)
        self._disk.commit(sync)

    def capacity_bytes(self) -> int:
        return self._disk.capacity_bytes

    def free_bytes(self) -> int:
        left = self._disk.capacity_bytes - self._disk.foreign_bytes
        return max(0, left - self.size_bytes()) if left > 0 else 0

    def reopen(self) -> None:
        """After this, all writes that could be read before are there."""
        self._disk.reopen()


class _CountedView:
    """An `EngineView` whose scans count the records that they read."""

    def __init__(self, view: EngineView, disk: Disk) -> None:
        self._view = view
        self._disk = disk

    def get(self, key: bytes) -> bytes | None:
        return self._view.get(key)

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        for pair in self._view.scan(start, end, reverse):
            self._disk.records_read += start.startswith(RECORD)
            yield pair


class SimulatedMarks(Watermarks):
    """The file of watermarks on a disk."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self.known = dict(disk.marks)

    def raise_to(self, marks: Mapping[int, Watermark]) -> None:
        self._disk.raise_to(marks)
        self.known.update(marks)

    def reopen(self) -> None:
        """Nothing to do."""

    def close(self) -> None:
        """Nothing to do."""


class SimulatedRevocations(RevocationFile):
    """The file of revocations on a `Disk`."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def read(self) -> frozenset[str]:
        return self._disk.revoked

    def damage(self) -> str:
        return ""

    def add(self, serials: Collection[str]) -> None:
        problem = self._disk.problem
        if problem is not None and not isinstance(problem, DiskFull):
            raise problem
        self._disk.revoked = self._disk.revoked.union(serials)


class SimulatedWorker:
    """The thread of a host: a `kvtwist.storage.disk_threads.Worker`.

    A job has its effect when it ends. A host that is frozen or dead starts no more jobs, and gets
    no results.

    :param late_seconds: returns how long the thread stands still between a job and its result.

    :ivar takes_seconds: returns the time for the next job.
    :ivar under_way: the present job.
    """

    def __init__(
        self,
        host: Host,
        takes_seconds: Callable[[], float],
        late_seconds: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._host = host
        self._late_seconds = late_seconds
        self.takes_seconds = takes_seconds
        self._waiting: list[tuple[Callable[[], Any], Deferred[Any], bool]] = []
        self.under_way: Callable[[], Any] | None = None

    def do(self, job: Callable[[], Any]) -> Deferred[Any]:
        """Run *job* after all earlier ones."""
        done: Deferred[Any] = Deferred()
        self._waiting.append((job, done, True))
        if self.under_way is None:
            self._begin()
        return done

    def stop(self) -> Deferred[None]:
        """The store has made sure that there are no jobs left."""
        return succeed(None)

    def _begin(self) -> None:
        """A job that runs again reads on sequentially, which takes no time of its own."""
        task, clock = self._waiting.pop(0), self._host.network.clock
        self.under_way, _, is_first = task
        clock.after(self.takes_seconds() if is_first else 0.0, self._end, task)

    def _end(self, task: tuple[Callable[[], Any], Deferred[Any], bool]) -> None:
        job, done, _ = task
        if not self._host.is_alive:
            self._waiting.append(task)  # forever
            return
        try:
            result = job()
        except Exception:
            result = Failure()
        if seconds := self._late_seconds():
            self._host.network.clock.after(seconds, self._deliver, (job, done, result))
        else:
            self._deliver((job, done, result))

    def _deliver(self, outcome: tuple[Callable[[], Any], Deferred[Any], Any]) -> None:
        job, done, result = outcome
        self.under_way = None
        if result is AGAIN:
            self._waiting.append((job, done, False))
            self._begin()
            return
        # The data is on disk even if the host dies. The reactor gets the result later.
        self._host.run(lambda: self._tell(done, result))

    def _tell(self, done: Deferred[Any], result: Any) -> None:
        done.callback(result)  # a `Failure` calls the errback
        if self.under_way is None and self._waiting:
            self._begin()


def _everything(engine: MemoryEngine) -> Batch:
    batch = Batch()
    for key, value in engine.scan(b"", END):
        batch.put(key, value)
    return batch


def failed() -> StorageError:
    """The error of a failed sync."""
    return StoreFailed("fdatasync: Input/output error")


def full() -> StorageError:
    """The error of a full disk."""
    return DiskFull("the disk is full")
