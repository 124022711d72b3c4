"""The disk gets the space of deleted data back, and scans stay away from other keys' tombstones."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, execute, succeed
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.scan import ScanRange
from kvtwist.errors import StoreFailed
from kvtwist.storage import rocks
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import ENTRY, RECORD, data_prefix, data_range, entry_key, groups_range
from kvtwist.storage.reclaim import EVERYTHING, MEASURE_SECONDS, Measurement, Reclaimer
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import (
    Header,
    load_header,
    remove_group,
    save_header,
    scan_end,
    scan_group,
)
from kvtwist.storage.store import Store
from tests.storage.contract import END, batch_of
from tests.storage.test_rocks import Directories

MIB = 1 << 20
GIB = 1 << 30


class AtOnce:
    """A worker without a thread."""

    jobs = 0

    def do(self, job: Callable[[], Any]) -> Deferred[Any]:
        self.jobs += 1
        return execute(job)

    def stop(self) -> Deferred[None]:
        return succeed(None)


class SpaceTests(Directories):
    """A store on RocksDB, in virtual time."""

    def setUp(self) -> None:
        super().setUp()
        self.directory = self.new_directory()
        self.start()

    def start(self) -> None:
        self.clock, self.compactor = Clock(), AtOnce()
        self.engine = self.opened(self.directory)
        self.store = Store(self.clock, self.engine, AtOnce(), AtOnce(), None, self.compactor)

    def write(self, batch: Batch) -> None:
        self.successResultOf(self.store.write(batch, sync=False, at_once=True))

    def fill(self, group: int, mib: int) -> None:
        for number in range(mib):
            batch = Batch()
            batch.put(data_prefix(RECORD, group, 1) + b"%d" % number, os.urandom(MIB))
            save_header(batch, group, Header(1, 1, 1, 1, 0, (number + 1) * MIB, number + 1))
            self.write(batch)

    def delete(self, group: int, mib: int) -> None:
        batch = Batch()
        for number in range(mib):
            batch.delete(data_prefix(RECORD, group, 1) + b"%d" % number)
        save_header(batch, group, Header(1, 1, 1, 1, 0, 0, 0))
        self.write(batch)

    def mib_after(self, seconds: float) -> int:
        self.clock.pump([1] * int(seconds))
        return self.engine.size_bytes() // MIB

    def test_deleted_keys(self) -> None:
        """Deleted data leaves the disk, also if no measurement has seen it alive."""
        for seconds in (60, 0):
            self.fill(1, 40)
            self.assertGreaterEqual(self.mib_after(seconds), 40)
            self.delete(1, 40)
            self.assertEqual(self.mib_after(60), 0)

    def test_a_replica_that_has_moved(self) -> None:
        """A removed replica leaves the disk, although most of the store is still in use."""
        self.fill(1, 20)
        self.fill(2, 50)
        self.assertGreaterEqual(self.mib_after(60), 70)
        batch = Batch()
        remove_group(batch, 1)
        self.write(batch)
        self.assertEqual(self.mib_after(60), 50)
        self.assertEqual(len([*self.engine.scan(*data_range(RECORD, 2, 1))]), 50)

    def test_garbage_from_before_a_restart(self) -> None:
        """A store finds the garbage that an earlier process has left."""
        self.fill(1, 40)
        self.delete(1, 40)
        self.successResultOf(self.store.close())
        self.assertEqual(self.clock.getDelayedCalls(), [])
        self.start()
        self.write(Batch())
        self.assertEqual(self.mib_after(60), 0)

    def test_a_long_log(self) -> None:
        """A log that is still needed causes one compaction. When it is cut, its space returns."""
        for index in range(20):
            self.write(batch_of(("put", entry_key(1, index), os.urandom(MIB))))
        self.assertEqual((self.mib_after(600), self.compactor.jobs), (20, 1))
        batch = Batch()
        batch.delete_range(*groups_range(ENTRY))
        self.write(batch)
        self.assertEqual(self.mib_after(60), 0)


class PlanTests(SynchronousTestCase):
    def test_a_busy_store(self) -> None:
        """Garbage that the writes would make again at once waits until they end."""
        reclaimer, found = Reclaimer(), Measurement({(1, 1): MIB}, 100 * MIB, GIB)
        reclaimer.note_commit(30 * MIB, False)
        self.assertEqual(reclaimer.plan(found, 0), [])
        self.assertEqual(reclaimer.plan(found, MEASURE_SECONDS), [EVERYTHING])

    def test_a_nearly_full_disk(self) -> None:
        """A compaction waits until there is room for one step, or for all that it keeps."""
        reclaimer = Reclaimer()
        reclaimer.plan(Measurement({(1, 1): 4 * GIB}, 4 * GIB, GIB), 0)
        self.assertEqual(reclaimer.plan(Measurement({(1, 1): GIB}, 4 * GIB, 99 * MIB), 1), [])
        for live_bytes, free_bytes in ((GIB, GIB), (0, 99 * MIB)):
            found = Measurement({(1, 1): live_bytes}, 4 * GIB, free_bytes)
            self.assertEqual(reclaimer.plan(found, 2), [EVERYTHING])

    def test_a_low_disk(self) -> None:
        """Compactions come in steps that fit, for any loss, and not again without new garbage."""
        reclaimer, found = Reclaimer(), Measurement({(1, 1): 120 * MIB}, 130 * MIB, 30 * MIB)
        found = found._replace(capacity_bytes=160 * MIB)
        self.assertEqual(reclaimer.plan(found, 0), [])
        self.assertEqual(reclaimer.plan(found, 1, is_low=True), [EVERYTHING])
        reclaimer.compacted_everything(130 * MIB, 1, 2)
        self.assertEqual(reclaimer.plan(found, 1000, is_low=True), [])
        found = found._replace(live={(1, 1): 119 * MIB})
        self.assertIn(data_range(RECORD, 1, 1), reclaimer.plan(found, 1001, is_low=True))

    def test_only_what_has_shrunk(self) -> None:
        """Neighbours that have shrunk are compacted together, once. Other partitions are not."""
        reclaimer, live = Reclaimer(), {(group, 1): GIB for group in range(1, 9)}
        reclaimer.plan(Measurement(live, 8 * GIB, 8 * GIB), 0)
        live = {**live, (2, 1): 0, (3, 1): GIB // 2, (5, 1): GIB - MIB, (7, 1): 0}
        found = Measurement(live, 8 * GIB, 8 * GIB)
        self.assertEqual(
            [each for each in reclaimer.plan(found, 1) if each[0].startswith(RECORD)],
            [(data_prefix(RECORD, 2, 1), data_prefix(RECORD, 3, 2)), data_range(RECORD, 7, 1)],
        )
        self.assertEqual(reclaimer.plan(found, 2), [])


class EngineTests(Directories):
    def test_an_end_during_a_compaction(self) -> None:
        """The engine can be closed or reopened while it compacts, and loses nothing."""
        for end in (RocksEngine.close, RocksEngine.reopen):
            directory = self.new_directory()
            engine = self.opened(directory)
            for number in range(30):
                engine.commit(batch_of(("put", b"%d" % number, os.urandom(MIB))), sync=False)
            compacting = threading.Thread(target=engine.compact, args=EVERYTHING)
            compacting.start()
            while compacting.is_alive() and not engine._compacting.locked():
                pass
            engine.commit(batch_of(("put", b"last", b"1")), sync=False)
            end(engine)
            compacting.join()
            engine.close()
            self.assertEqual(len([*self.opened(directory).scan(b"", END)]), 31)

    def test_scans_end_before_other_tombstones(self) -> None:
        """Iterators that may skip only ten keys finish a scan before a thousand tombstones."""
        engine, prefix = self.opened(self.new_directory()), data_prefix(RECORD, 1, 1)
        batch = Batch()
        save_header(batch, 1, Header(1, 1, 1, 1, 0, 0, 0))
        for number in range(1000):
            batch.delete(prefix + b"q%d" % number)
        batch.put(prefix + b"s", b"")
        engine.commit(batch, sync=False)
        read_options = rocks._read_options

        def impatient(end: bytes | None, *rest) -> Any:
            options = read_options(end, *rest)
            options.set_max_skippable_internal_keys(10)
            return options

        self.patch(rocks, "_read_options", impatient)
        self.assertEqual([*engine.scan(prefix + b"a", prefix + b"b")], [])
        for end, found in ((b"s", []), (b"t", [(prefix + b"s", b"")])):
            self.assertEqual([*engine.scan(prefix + b"r", prefix + end, reverse=True)], found)
        wanted = ScanRange(b"a", b"b")
        with engine.view(scan_end(1, load_header(1, engine).data_version, wanted)) as view:
            self.assertEqual(scan_group(view, 1, wanted).revision, 1)
        with engine.view() as view:
            self.assertRaises(StoreFailed, scan_group, view, 1, wanted)

    def test_a_view_with_ends_shows_one_moment(self) -> None:
        """A commit between the creation of two iterators is in both or in neither."""
        engine = self.opened(self.new_directory())
        read_options, commits = (
            rocks._read_options,
            [batch_of(("put", b"a", b"1"), ("put", b"z", b"1"))],
        )

        def committing(end: bytes | None, *rest) -> Any:
            if end is None and commits:
                engine.commit(commits.pop(), sync=False)
            return read_options(end, *rest)

        self.patch(rocks, "_read_options", committing)
        with engine.view(b"m") as view:
            self.assertEqual((view.get(b"a"), view.get(b"z")), (b"1", b"1"))
