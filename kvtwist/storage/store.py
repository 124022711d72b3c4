"""The store commits the writes of many callers together, and never blocks the reactor.

`Store.write` takes a batch and returns a Deferred that fires when the batch is durable. Only one
commit runs at a time. Writes that arrive meanwhile go into the next commit: *group commit*, for all
partitions of a node. The Deferreds fire in the order of the writes.

The states of a store::

    OPEN --a commit finds the disk full--> FULL --there is space again, database reopened--> OPEN
    OPEN, FULL --any other error, or lost files--> FAILED

While FULL, writes fail with `DiskFull` and reads work. A write that ended with `OutcomeUnknown` may
or may not be on the disk. So when the store calls the `on_reopened` callbacks, all state must be
read from the disk again (S2, S8).

From its first commit on, the store compacts what `kvtwist.storage.reclaim` asks for, on a thread of
its own. After `Store.watch_space` it also probes the disk: it measures the free space, and checks
that its files are still there. A probe that cannot be made only sets `Store.why_unknown`.

FAILED is final: the store calls the `on_failed` callbacks once, and the node must stop (S1).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple, TypeVar

from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.status.histogram import Histogram
from kvtwist.errors import DiskFull, OutcomeUnknown, StorageError, StoreFailed
from kvtwist.storage.disk_reserve import DiskSpace
from kvtwist.storage.disk_threads import AGAIN, Again, Worker
from kvtwist.storage.engine import Batch, Engine, NotCached
from kvtwist.storage.read_load import ReadLoad
from kvtwist.storage.reclaim import (
    EVERYTHING,
    MEASURE_SECONDS,
    Measurement,
    Range,
    Reclaimer,
    measure,
)
from kvtwist.storage.watermarks import Watermark, Watermarks

REOPEN_SECONDS: Final = 1.0
"""The pause between two attempts to reopen the database after the disk was full."""
SPACE_SECONDS: Final = 1.0
SPACE_BYTES: Final = 128 << 10
"""The free space is measured so often, and whenever so much was written."""
PROBE_SECONDS_MAX: Final = 10.0
"""While a probe takes longer, the state of the disk is unknown."""

BYTES_PER_SECOND_MIN: Final = 200_000
"""If a commit is even slower, its size is not the cause."""

_Result = TypeVar("_Result")
_log = Logger(namespace="kvtwist.storage")


class StoreCondition(Enum):
    """Whether the store can write."""

    OPEN = "open"
    FULL = "the disk is full"
    FAILED = "the disk has failed"


class DiskUse(NamedTuple):
    """The space that the database uses, and the space that is free."""

    data_bytes: int
    free_bytes: int


class Store:
    """An engine for the reactor thread: no method waits for the disk.

    :param reactor: used for timers only.
    :param writer: the only thread that commits.
    :param reader: reads what is not in memory, and reopens the engine.
    :param watermarks: raised after commits that ask for it. `None` in stores without a disk.
    :param compactor: gives the space of deleted data back. `None` in stores without a disk.

    :ivar problem: why the store is not open, as text for people.
    :ivar commits: the number of commits since the start.
    :ivar space: of the disk; unknown before `keep_reserve`.
    :ivar read_load: of `read_records`.
    :ivar syncs: how long the commits with a sync took.
    :ivar fixed_sync_seconds: so long a sync takes however little it writes, as far as is known.
    """

    def __init__(
        self,
        reactor: Any,
        engine: Engine,
        writer: Worker,
        reader: Worker,
        watermarks: Watermarks | None = None,
        compactor: Worker | None = None,
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self._writer = writer
        self._reader = reader
        self._watermarks = watermarks
        self._compactor = compactor
        self._reclaimer = Reclaimer()
        self._is_reclaiming = False
        self._next_measurement: Any = None
        self.space = DiskSpace()
        self._next_space: Any = None
        self._probe_began: float | None = None
        self._probe_error = ""
        self._unmeasured_bytes = 0
        self._when_measured: list[Callable[[bool], None]] = []
        self._pending_batch = Batch()
        self._pending_watermarks: dict[int, Watermark] = {}
        self._sync = False
        self._pending: list[Deferred[None]] = []
        self._committing = False
        self._flush_is_scheduled = False
        self._retry: Any = None
        self._closing: Deferred[None] | None = None
        self._is_ending = False
        self._when_failed: list[Callable[[StorageError], None]] = []
        self._when_full: list[Callable[[], None]] = []
        self._when_reopened: list[Callable[[], None]] = []
        self.condition = StoreCondition.OPEN
        self.problem = ""
        self.commits = 0
        self.read_load = ReadLoad(lambda: reactor.seconds())
        self.syncs = Histogram()
        self.fixed_sync_seconds = 0.0
        self._commit_began: float | None = None
        self._is_syncing = False
        self._sync_bytes = 0
        self._largest_commit_bytes = 0
        self._sync_seconds = self._sync_squares = self._ended_seconds = 0.0

    def on_failed(self, notify: Callable[[StorageError], None]) -> None:
        """Call *notify* when the store has failed for ever."""
        self._when_failed.append(notify)

    def on_full(self, notify: Callable[[], None]) -> None:
        """Call *notify* when the disk is full. Close all views then: they pin space (S5), and they
        end anyway when the database is reopened."""
        self._when_full.append(notify)

    def on_reopened(self, notify: Callable[[], None]) -> None:
        """Call *notify* when the store can write again. All state must be read from the disk
        again."""
        self._when_reopened.append(notify)

    def on_space(self, notify: Callable[[bool], None]) -> None:
        """Call *notify* after each measurement of `space`, with the result of its ``update``."""
        self._when_measured.append(notify)

    # -- writing ------------------------------------------------------------------------------

    def write(
        self,
        batch: Batch,
        *,
        sync: bool = True,
        watermarks: Mapping[int, Watermark] | None = None,
        at_once: bool = False,
    ) -> Deferred[None]:
        """Commit *batch*. The Deferred fires when it is durable; without *sync*, when it is
        committed.

        The commit starts at the end of the reactor's turn, together with all other writes of this
        turn. If a commit is running, it starts after that.

        :param watermarks: raise these too, durably, before the Deferred fires.
        :param at_once: start the commit now, not at the end of the turn.

        The Deferred fails with `DiskFull` or `StoreFailed` if nothing was written, and with
        `OutcomeUnknown` if the commit failed.
        """
        if self.condition is not StoreCondition.OPEN or self._closing is not None:
            return fail(self._refusal())
        self._pending_batch.extend(batch)
        self._sync = self._sync or sync
        if watermarks:
            self._pending_watermarks.update(watermarks)
        done: Deferred[None] = Deferred()
        self._pending.append(done)
        if at_once:
            self._flush()
        elif not self._committing and not self._flush_is_scheduled:
            self._flush_is_scheduled = True
            self._reactor.callLater(0, self._flush)  # so later writes of this turn join
        return done

    def _refusal(self) -> StorageError:
        if self.condition is StoreCondition.FULL:
            return DiskFull(f"the node cannot write: {self.problem}")
        return StoreFailed(f"the node cannot write: {self.problem or 'the store is closed'}")

    def _flush(self) -> None:
        self._flush_is_scheduled = False
        if self._committing or not self._pending or self.condition is not StoreCondition.OPEN:
            return
        batch, self._pending_batch = self._pending_batch, Batch()
        watermarks, self._pending_watermarks = self._pending_watermarks, {}
        sync, self._sync = self._sync, False
        waiting, self._pending = self._pending, []
        self._committing = True
        if not self._is_reclaiming:
            self._measure_later()
        self.commits += 1
        self._reclaimer.note_commit(batch.size_bytes, batch.deletes_range)
        self._commit_began, self._is_syncing = self._reactor.seconds(), sync
        self._sync_bytes = batch.size_bytes
        if self._sync_bytes > self._largest_commit_bytes:
            self._largest_commit_bytes = self._sync_bytes
        committed = self._writer.do(lambda: self._commit(batch, sync, watermarks))
        self._unmeasured_bytes += batch.size_bytes
        if self._unmeasured_bytes >= SPACE_BYTES and self.space.capacity_bytes:
            self._unmeasured_bytes = 0
            self._writer.do(lambda: _space_of(self._engine)).addBoth(self._space_measured)
        committed.addBoth(self._committed, waiting)

    def _commit(self, batch: Batch, sync: bool, watermarks: dict[int, Watermark]) -> None:
        """Runs on the writer's thread."""
        # The watermarks come second. If they were ahead of the store after a crash, the node would
        # refuse to start.
        self._engine.commit(batch, sync=sync)
        if watermarks and self._watermarks is not None:
            self._watermarks.raise_to(watermarks)

    def take_sync_seconds(self) -> float | None:
        """How long the syncs since the last call took; ``None`` if there were none.

        Each counts as much as it lasted, as for a write that meets it. One that is still running
        counts once it is longer than they were. So does a commit behind which a sync waits.
        """
        total, squares = self._sync_seconds, self._sync_squares
        self._sync_seconds = self._sync_squares = 0.0
        if total:
            self._ended_seconds = squares / total
        began = self._commit_began if self._is_syncing or self._sync else None
        running = 0.0 if began is None else self._reactor.seconds() - began
        if running > self._ended_seconds:
            return running
        return self._ended_seconds if total else None

    def take_commit_bytes(self) -> int:
        """The size of the largest commit that has been running since the last call."""
        largest = self._largest_commit_bytes
        self._largest_commit_bytes = self._sync_bytes if self._committing else 0
        return largest

    def _committed(self, result: Failure | None, waiting: list[Deferred[None]]) -> None:
        self._committing = False
        began, self._commit_began = self._commit_began, None
        if began is not None and self._is_syncing:
            seconds = max(1e-6, self._reactor.seconds() - began)
            self.syncs.add(seconds)
            self._sync_seconds += seconds
            self._sync_squares += seconds * seconds
            unexplained = seconds - self._sync_bytes / BYTES_PER_SECOND_MIN
            self.fixed_sync_seconds = max(unexplained, min(self.fixed_sync_seconds, seconds))
        if self.condition is StoreCondition.FAILED:  # it may have gone into lost files
            self._end_writes(waiting)
        elif isinstance(result, Failure):
            self._broken(result, waiting)
        else:
            for done in waiting:
                done.callback(None)
            self._flush()
        self._end_if_closing()

    def _broken(self, failure: Failure, unknown: list[Deferred[None]]) -> None:
        """A commit has failed. Its batch may or may not be on the disk (S1, S2)."""
        error = failure.value
        problem = error if isinstance(error, StorageError) else StoreFailed(repr(error))
        self.problem = str(problem)
        if isinstance(problem, DiskFull):
            self.condition = StoreCondition.FULL
            self._retry = self._reactor.callLater(REOPEN_SECONDS, self._reopen)
            for notify in self._when_full:
                notify()
        else:
            self._fail(problem)
        self._end_writes(unknown)

    def _end_writes(self, unknown: list[Deferred[None]]) -> None:
        """Fail the writes of a commit, and refuse those that wait for the next one."""
        refused, self._pending = self._pending, []
        self._pending_batch, self._sync, self._pending_watermarks = Batch(), False, {}
        for done in unknown:
            done.errback(OutcomeUnknown(f"the write may or may not be on the disk: {self.problem}"))
        for done in refused:
            done.errback(self._refusal())

    def _fail(self, problem: StorageError) -> None:
        if self._retry is not None:
            self._retry.cancel()
            self._retry = None
        self.condition = StoreCondition.FAILED
        self.problem = str(problem)
        for notify in self._when_failed:
            notify(problem)

    # -- after a full disk --------------------------------------------------------------------

    def _reopen(self) -> None:
        self._retry = None
        self._committing = True
        # On the reader's thread, so that nothing is read meanwhile. Nothing is written either.
        self._reader.do(self._reopen_engine).addBoth(self._reopened)

    def _reopen_engine(self) -> None:
        self._engine.reopen()
        if self._watermarks is not None:
            self._watermarks.reopen()
        self._engine.commit(Batch(), sync=True)

    def _reopened(self, result: Failure | None) -> None:
        self._committing = False
        if self.condition is StoreCondition.FAILED:
            pass  # a probe has found lost files meanwhile
        elif not isinstance(result, Failure):
            self.condition, self.problem = StoreCondition.OPEN, ""
            for notify in self._when_reopened:
                notify()
        elif isinstance(result.value, DiskFull) and self._closing is None:
            self.problem = str(result.value)  # it may say how much space is needed
            self._retry = self._reactor.callLater(REOPEN_SECONDS, self._reopen)
        else:
            self._fail(StoreFailed(f"the database cannot be reopened: {result.getErrorMessage()}"))
        self._end_if_closing()

    # -- reading ------------------------------------------------------------------------------

    def get_cached(self, key: bytes) -> bytes | NotCached | None:
        """Return the latest value, if it is in memory."""
        return self._engine.get_cached(key)

    def read(self, job: Callable[[Engine], _Result | Again]) -> Deferred[_Result]:
        """Run *job* on the reader thread; the Deferred fires with its result. *job* must not
        commit."""
        if self.condition is StoreCondition.FAILED or self._closing is not None:
            return fail(self._refusal())

        def run() -> _Result | Again:
            self.read_load.note_job()
            return job(self._engine)

        return self._reader.do(run)

    def read_records(
        self, job: Callable[[Engine], _Result], count: Callable[[_Result], int], expected: int
    ) -> Deferred[_Result]:
        """`read` for a request or a log entry, which `read_load` measures.

        :param count: returns how many records *job* has read for its result.
        :param expected: about how many that will be.
        """

        waited_seconds = 0.0

        def timed(engine: Engine) -> _Result:
            nonlocal waited_seconds
            before = engine.waited_seconds
            result = job(engine)
            waited_seconds = engine.waited_seconds - before
            return result

        def ended(result: Any) -> Any:
            self.read_load.end(waited_seconds, 0 if isinstance(result, Failure) else count(result))
            return result

        self.read_load.begin(expected)
        return self.read(timed).addBoth(ended)

    def read_in_steps(self, steps: Iterator[_Result]) -> Deferred[list[_Result]]:
        """Collect the items of *steps* on the reader thread. Other reads wait for only one step,
        and not for the whole job. So keep each step under a millisecond."""
        found: list[_Result] = []

        def step(_: Engine) -> list[_Result] | Again:
            for item in steps:
                found.append(item)
                return AGAIN
            return found

        return self.read(step)

    def disk_use(self) -> Deferred[DiskUse]:
        """Measure the disk, on the reader thread."""
        return self.read(lambda engine: DiskUse(engine.size_bytes(), engine.free_bytes()))

    # -- the reserve ----------------------------------------------------------------------------

    def keep_reserve(self, free_bytes_min: int) -> None:
        """Measure `space`. This waits for the disk, so call it while the node starts.

        :param free_bytes_min: as for `DiskSpace`.
        """
        self.space = DiskSpace(free_bytes_min)
        self.space.update(*_space_of(self._engine))
        if loss := self._engine.lost_files():  # later probes compare the files with these
            raise StoreFailed(loss)

    def watch_space(self) -> None:
        """The node serves from now on, perhaps without a commit for long."""
        if not self._is_reclaiming:
            self._measure_later()
        if self.space.capacity_bytes or self._compactor is not None:  # otherwise there is no disk
            self._probe_later()

    def why_unknown(self) -> str:
        """Why the latest probe of the disk could not be made; empty if it was made."""
        began = self._probe_began
        if began is not None and self._reactor.seconds() - began > PROBE_SECONDS_MAX:
            return f"the disk has not answered for over {PROBE_SECONDS_MAX:g} s"
        return self._probe_error

    def _probe_later(self) -> None:
        if self._closing is None:
            self._next_space = self._reactor.callLater(SPACE_SECONDS, self._probe)

    def _probe(self) -> None:
        self._next_space, self._probe_began = None, self._reactor.seconds()
        self.read(_probe).addErrback(lambda failure: (failure, failure)).addCallback(self._probed)

    def _probed(self, results: tuple[str | Failure, tuple[int, int] | Failure]) -> None:
        self._probe_began = None
        if self._closing is not None or self.condition is StoreCondition.FAILED:
            return
        loss, space = results
        if isinstance(loss, str) and loss:
            self._fail(StoreFailed(loss))
            if not self._committing:
                self._end_writes([])
                self._end_if_closing()
            return
        error = next((_reason(each) for each in results if isinstance(each, Failure)), "")
        if error and not self._probe_error:
            _log.warn("the state of the disk is unknown: {error}", error=error)
        elif self._probe_error and not error:
            _log.info("the disk can be checked again")
        self._probe_error = error
        try:
            self._space_measured(space)
        finally:
            self._probe_later()

    def _space_measured(self, result: tuple[int, int] | Failure) -> None:
        """`_probed` reports a failure that lasts."""
        if isinstance(result, Failure) or self._closing is not None:
            return
        has_changed = self.space.update(*result)
        timer, soon = self._next_measurement, self._reactor.seconds() + SPACE_SECONDS
        if self.space.is_low and timer is not None and timer.getTime() > soon:
            timer.reset(SPACE_SECONDS)
        for notify in self._when_measured:
            notify(has_changed)

    # -- giving space back --------------------------------------------------------------------

    def _measure_later(self) -> None:
        self._is_reclaiming = True
        if self._compactor is not None and self._closing is None:
            self._next_measurement = self._reactor.callLater(MEASURE_SECONDS, self._reclaim)

    def _reclaim(self) -> None:
        self._next_measurement = None
        self.read(measure).addCallback(self._compact).addBoth(self._reclaimed)

    def _compact(self, found: Measurement) -> Deferred[None] | None:
        compactor, began = self._compactor, self._reactor.seconds()
        if compactor is None or self._closing is not None:
            return None
        if self.condition is not StoreCondition.OPEN:
            return None
        ranges = self._reclaimer.plan(found, began, self.space.is_low)
        if not ranges:
            return None
        compacting = compactor.do(lambda: self._compact_ranges(ranges))
        return compacting.addCallback(self._compacted, ranges, began)

    def _compact_ranges(self, ranges: list[Range]) -> int:
        """Runs on the compactor's thread. Returns the size of the store afterwards."""
        for start, end in ranges:
            self._engine.compact(start, end)
        return self._engine.size_bytes()

    def _compacted(self, size_bytes: int, ranges: list[Range], began: float) -> None:
        if EVERYTHING in ranges:
            self._reclaimer.compacted_everything(size_bytes, began, self._reactor.seconds())

    def _reclaimed(self, result: Failure | None) -> Failure | None:
        """A problem with the disk is for the commits, reads and probes to report."""
        if self.condition is not StoreCondition.FAILED:
            self._measure_later()
        return None if result is None or isinstance(result.value, StorageError) else result

    # -- the end ------------------------------------------------------------------------------

    def close(self) -> Deferred[None]:
        """Commit all pending writes, then close the engine."""
        if self._closing is None:
            self._closing = Deferred()
            if self._retry is not None:
                self._retry.cancel()
                self._retry = None
            if self._next_measurement is not None:
                self._next_measurement.cancel()
            if self._next_space is not None:
                self._next_space.cancel()
            self._flush()
            self._end_if_closing()
        return self._closing

    def _end_if_closing(self) -> None:
        closing = self._closing
        if closing is None or self._is_ending or self._committing or self._pending:
            return
        self._is_ending = True
        reading = self._reader.stop()
        reading.addCallback(lambda _: self._writer.do(self._close))
        reading.addBoth(_then_stop, self._writer)
        if self._compactor is not None:
            reading.addBoth(_then_stop, self._compactor)  # closing the engine has aborted its job
        reading.chainDeferred(closing)

    def _close(self) -> None:
        # An engine that knows of a loss changes no more files.
        if isinstance(loss := _attempt(self._engine.lost_files), Failure):
            _log.warn("the store closes without a check of its files: {error}", error=loss.value)
        self._engine.close()
        if self._watermarks is not None:
            self._watermarks.close()


def _space_of(engine: Engine) -> tuple[int, int]:
    return engine.free_bytes(), engine.capacity_bytes()


def _probe(engine: Engine) -> tuple[str | Failure, tuple[int, int] | Failure]:
    """The lost files and the space. If one check fails, the other is still made."""
    return _attempt(engine.lost_files), _attempt(lambda: _space_of(engine))


def _attempt(check: Callable[[], _Result]) -> _Result | Failure:
    try:
        return check()
    except Exception:
        return Failure()


def _reason(failure: Failure) -> str:
    return failure.getErrorMessage().removeprefix("the store failed: ") or repr(failure.value)


def _then_stop(result: Failure | None, worker: Worker) -> Deferred[Any]:
    return worker.stop().addCallback(lambda _: result)
