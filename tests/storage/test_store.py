"""The store: group commit, and its behaviour when the disk fails."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import DiskFull, NotDone, OutcomeUnknown, StoreFailed
from kvtwist.storage.engine import Batch
from kvtwist.storage.store import REOPEN_SECONDS, Store, StoreCondition
from kvtwist.testing.memory_engine import MemoryEngine


class Slow:
    """A worker that runs a job when the test says so."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        self.stopped = False

    def do(self, job: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        self.jobs.append((job, done))
        return done

    def stop(self) -> Deferred[None]:
        self.stopped = True
        done: Deferred[None] = Deferred()
        done.callback(None)
        return done

    def work(self) -> None:
        """Run one job."""
        job, done = self.jobs.pop(0)
        try:
            result = job()
        except Exception:
            done.errback(Failure())
        else:
            done.callback(result)


class Disk(MemoryEngine):
    """An engine whose disk can fail."""

    def __init__(self) -> None:
        super().__init__()
        self.problem: Exception | None = None
        self.commits: list[tuple[int, bool]] = []
        self.reopened = 0
        self.closed = False

    def commit(self, batch: Batch, *, sync: bool) -> None:
        if self.problem is not None:
            raise self.problem
        self.commits.append((len(batch.operations), sync))
        super().commit(batch, sync=sync)

    def reopen(self) -> None:
        self.reopened += 1
        if self.problem is not None:
            raise self.problem

    def close(self) -> None:
        self.closed = True


def put(key: bytes) -> Batch:
    batch = Batch()
    batch.put(key, b"value")
    return batch


class StoreCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock, self.disk = Clock(), Disk()
        self.writer, self.reader = Slow(), Slow()
        self.store = Store(self.clock, self.disk, self.writer, self.reader)

    def turn(self) -> None:
        """End the reactor's turn."""
        self.clock.advance(0)


class GroupCommitTests(StoreCase):
    def test_nothing_is_durable_before_the_commit(self) -> None:
        """R1: the Deferred fires only after the sync."""
        done = self.store.write(put(b"a"))
        self.turn()
        self.assertNoResult(done)
        self.writer.work()
        self.assertIsNone(self.successResultOf(done))
        self.assertEqual(self.disk.commits, [(1, True)])

    def test_one_turn_one_commit(self) -> None:
        """R18: all writes of one turn share one commit, and each gets its own answer."""
        done = [self.store.write(put(b"%d" % number)) for number in range(50)]
        self.turn()
        self.assertEqual(len(self.writer.jobs), 1)
        self.writer.work()
        for each in done:
            self.successResultOf(each)
        self.assertEqual(self.disk.commits, [(50, True)])

    def test_what_comes_meanwhile_goes_together(self) -> None:
        """All writes during a commit go into the next one."""
        first = self.store.write(put(b"a"))
        self.turn()
        later = [self.store.write(put(b"%d" % number)) for number in range(10)]
        self.turn()
        self.assertEqual(len(self.writer.jobs), 1)
        self.writer.work()
        self.successResultOf(first)
        for each in later:
            self.assertNoResult(each)
        self.writer.work()
        for each in later:
            self.successResultOf(each)
        self.assertEqual(self.disk.commits, [(1, True), (10, True)])

    def test_without_sync(self) -> None:
        """Writes without sync cause no sync, unless they share a commit with others."""
        self.store.write(put(b"a"), sync=False)
        self.turn()
        self.writer.work()
        self.store.write(put(b"b"), sync=False)
        self.store.write(put(b"c"))
        self.turn()
        self.writer.work()
        self.assertEqual(self.disk.commits, [(1, False), (2, True)])

    def test_answers_come_in_order(self) -> None:
        """The answers come in the order of the writes."""
        order: list[int] = []
        for number in range(5):
            done = self.store.write(put(b"%d" % number))
            done.addCallback(lambda _, mine: order.append(mine), number)
        self.turn()
        self.writer.work()
        self.assertEqual(order, [0, 1, 2, 3, 4])

    def test_reads_do_not_wait_for_writes(self) -> None:
        """Reads do not wait for a slow sync."""
        self.store.write(put(b"a"))
        self.turn()
        read = self.store.read(lambda engine: engine.get(b"a"))
        self.reader.work()
        self.assertIsNone(self.successResultOf(read))


class FailureTests(StoreCase):
    def broken(self, problem: Exception) -> tuple[Deferred[None], Deferred[None]]:
        """Return a write whose commit fails with *problem*, and one that waited for the next
        commit."""
        failing = self.store.write(put(b"failing"))
        self.turn()
        waiting = self.store.write(put(b"waiting"))
        self.disk.problem = problem
        self.writer.work()
        return failing, waiting

    def test_a_failed_sync_is_final(self) -> None:
        """S1: after a failed sync, the store accepts no more writes."""
        told: list[object] = []
        self.store.on_failed(told.append)
        failing, waiting = self.broken(StoreFailed("fdatasync: Input/output error"))
        self.failureResultOf(failing, OutcomeUnknown)
        self.failureResultOf(waiting, StoreFailed)
        self.disk.problem = None
        self.failureResultOf(self.store.write(put(b"later")), StoreFailed)
        self.clock.advance(60)
        self.assertEqual(self.writer.jobs, [])
        self.assertIs(self.store.condition, StoreCondition.FAILED)
        self.assertEqual(len(told), 1)
        self.assertIn("Input/output error", str(told[0]))

    def test_a_bug_is_a_failure_too(self) -> None:
        """After any exception in a commit, the store accepts no more writes."""
        failing, waiting = self.broken(RuntimeError("a bug"))
        self.failureResultOf(failing, OutcomeUnknown)
        self.failureResultOf(waiting, StoreFailed)
        self.assertIs(self.store.condition, StoreCondition.FAILED)

    def test_a_full_disk_refuses_definitely(self) -> None:
        """S2: on a full disk, new writes fail with `DiskFull`, and reads work."""
        failing, waiting = self.broken(DiskFull("No space left on device"))
        self.failureResultOf(failing, OutcomeUnknown)
        refused = self.failureResultOf(waiting, DiskFull)
        self.assertIsInstance(refused.value, NotDone)
        self.failureResultOf(self.store.write(put(b"later")), DiskFull)
        read = self.store.read(lambda engine: engine.get(b"a"))
        self.reader.work()
        self.successResultOf(read)

    def test_the_store_continues_when_there_is_space(self) -> None:
        """S8: when there is space again, the store continues. Its callbacks tell when to close
        views, and when to reload state."""
        told: list[str] = []
        self.store.on_full(lambda: told.append("full"))
        self.store.on_reopened(lambda: told.append("again"))
        for lost in self.broken(DiskFull("full")):
            self.failureResultOf(lost)
        self.assertEqual(told, ["full"])
        self.clock.advance(REOPEN_SECONDS)
        self.reader.work()
        self.assertIs(self.store.condition, StoreCondition.FULL)
        self.disk.problem = DiskFull("it needs 9 MiB to go on")
        self.clock.advance(REOPEN_SECONDS)
        self.reader.work()
        self.assertIn("9 MiB", self.store.problem)
        self.disk.problem = None
        self.clock.advance(REOPEN_SECONDS)
        self.reader.work()
        self.assertEqual((self.store.condition, told), (StoreCondition.OPEN, ["full", "again"]))
        self.assertEqual(self.writer.jobs, [])
        done = self.store.write(put(b"later"))
        self.turn()
        self.writer.work()
        self.successResultOf(done)

    def test_a_failure_to_reopen_is_final(self) -> None:
        """If the database cannot be reopened, the store has failed for ever."""
        for lost in self.broken(DiskFull("full")):
            self.failureResultOf(lost)
        self.disk.problem = StoreFailed("Input/output error")
        self.clock.advance(REOPEN_SECONDS)
        self.reader.work()
        self.assertIs(self.store.condition, StoreCondition.FAILED)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class ClosingTests(StoreCase):
    def test_what_was_asked_for_is_committed_first(self) -> None:
        """`close` commits all pending writes first."""
        done = self.store.write(put(b"a"))
        closed = self.store.close()
        self.writer.work()
        self.successResultOf(done)
        self.writer.work()
        self.successResultOf(closed)
        self.assertTrue(self.disk.closed)
        self.assertTrue(self.reader.stopped and self.writer.stopped)

    def test_closed_by_whoever_is_told_that_it_is_done(self) -> None:
        """The callback of a write can close the store, and it is closed once."""
        done = self.store.write(put(b"a"))
        closed = done.addCallback(lambda _: self.store.close())
        self.turn()
        self.writer.work()
        self.assertEqual(len(self.writer.jobs), 1)
        self.writer.work()
        self.successResultOf(closed)
        self.assertEqual(self.writer.jobs, [])

    def test_a_closed_store_refuses_writes(self) -> None:
        """A closed store refuses writes and reads."""
        closed = self.store.close()
        self.failureResultOf(self.store.write(put(b"a")), StoreFailed)
        self.failureResultOf(self.store.read(lambda engine: engine.get(b"a")), StoreFailed)
        self.writer.work()
        self.successResultOf(closed)

    def test_while_full(self) -> None:
        """A store with a full disk can be closed."""
        failing = self.store.write(put(b"a"))
        self.turn()
        self.disk.problem = DiskFull("full")
        self.writer.work()
        self.failureResultOf(failing, OutcomeUnknown)
        closed = self.store.close()
        self.writer.work()
        self.successResultOf(closed)
        self.assertEqual(self.clock.getDelayedCalls(), [])
