"""A gateway's folders and snapshots. `tests.processes.test_ranges` has them for real engines."""

from __future__ import annotations

from random import Random

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.records import StateRecord
from kvtwist.core.state.scan import ITEM_BYTES, KeyRange, ScanRange, after_prefix
from kvtwist.errors import TooLarge
from kvtwist.gateway.engines import DATA, NewEntry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.ranges import FOLDER_READS_MAX
from kvtwist.gateway.record_bytes import NEW, write_record
from kvtwist.gateway.records import ExternalRecords
from tests.cluster import CLIENT_IP
from tests.gateway.engines.dictionary import DictionaryEngine
from tests.simulated import Network

ALL, PLENTY, NOW_MS = [KeyRange(b"", None)], 32 << 20, 1_000_000


class Gateway:
    """Records in an empty engine, with a clock that the test sets.

    :ivar reads: the number of entries in each page of the engine.
    :ivar after_read: awaited after each.
    """

    def __init__(self, reactor, engine):
        self.reactor, self.engine = reactor, GroupedEngine(engine)
        self.now_ms, self.reads, self.after_read = NOW_MS, [], None
        self.records = ExternalRecords(reactor, self.engine, lambda: self.now_ms / 1000, lambda: 0)

        async def scan(wanted):
            page = await engine.scan(wanted)
            self.reads.append(len(page.entries))
            if self.after_read:
                await self.after_read()
            return page

        self.engine.scan = scan

    async def put(self, keys, value=b"v", expires_at_ms=0):
        entry, keys = NewEntry(write_record(StateRecord(value, NEW + 1, expires_at_ms))), [*keys]
        for at in range(0, len(keys), 100):
            changes = {DATA + key: entry for key in keys[at : at + 100]}
            revision = await self.engine.write(Transaction({}, changes))
        return revision

    async def snapshot(self, ranges=ALL, keys_only=False, bytes_max=PLENTY):
        page = await self.records.snapshot(ranges, keys_only, bytes_max)
        return {key: record[0] for key, record in page.records}

    async def level(self, prefix, **options):
        """The names and values of one level. Each page keeps its limits."""
        wanted = ScanRange(prefix, after_prefix(prefix), separator=b"/", depth=len(prefix))
        wanted, names, self.reads = wanted._replace(**options), [], []
        while True:
            reads = len(self.reads)
            records, bound, *_ = await self.records.scan(wanted)
            size_bytes = sum(len(key) + len(record[0]) for key, record in records)
            assert len(records) <= wanted.records_max
            assert len(records) <= 1 or size_bytes <= wanted.bytes_max
            assert len(self.reads) - reads <= FOLDER_READS_MAX
            names += [(wanted.folder_of(key) or key, record[0]) for key, record in records]
            if bound is None:
                return names
            wanted = wanted.from_bound(bound)


class RangeContract:
    """The tests. A subclass has ``run_test``, which gives a test its `Gateway`."""

    def test_snapshot(self):
        async def test(gateway):
            await gateway.put([b"a", b"b", b"d", b"\xff"])
            version = await gateway.put([b"c"], b"x" * 30, NOW_MS + 500)
            ranges = [KeyRange(b"a", b"b"), KeyRange(b"b", b"b"), KeyRange(b"c", b"d")]
            ranges.append(KeyRange(b"e", None))
            for keys_only, value in ((False, b"x" * 30), (True, b"")):
                page = await gateway.records.snapshot(ranges, keys_only, PLENTY)
                self.assertEqual([key for key, _ in page.records], [b"a", b"c", b"\xff"])
                self.assertEqual(page.records[1][1], (value, version, 500))
                self.assertEqual((page.next_key, page.revision), (None, version))
            self.assertEqual(await gateway.snapshot(ranges[1:2]), {})

        self.run_test(test)

    def test_snapshot_limit(self):
        """It is exact, and counts neither expired keys nor values that are left out."""

        async def test(gateway):
            await gateway.put([b"k%d" % number for number in range(10)], bytes(1000))
            await gateway.put([b"e%d" % number for number in range(15)], b"", NOW_MS)
            for keys_only, value_bytes in ((False, 1000), (True, 0)):
                limit = 10 * (2 + value_bytes + ITEM_BYTES)
                self.assertEqual(len(await gateway.snapshot(ALL, keys_only, limit)), 10)
                with self.assertRaisesRegex(TooLarge, "longer prefix") as caught:
                    await gateway.snapshot(ALL, keys_only, limit - 1)
                self.assertEqual(caught.exception.limit, limit - 1)
            with self.assertRaises(TooLarge):
                await gateway.snapshot(bytes_max=1500)
            self.assertEqual(gateway.reads[-1], 2)

        self.run_test(test)

    def test_snapshot_is_one_moment(self):
        """A writer changes the first and the last key of two ranges together."""

        async def test(gateway):
            keys = [b"%04d" % number for number in range(2500)]
            await gateway.put(keys)
            found = []

            async def write():
                for number in range(100_000):
                    if len(found) == 3:
                        return
                    await gateway.put([keys[0], keys[-1]], b"%d" % number)
                    await deferLater(gateway.reactor, 0)

            async def read():
                ranges = [KeyRange(b"", b"1"), KeyRange(b"1", None)]
                for _ in range(3):
                    found.append(await gateway.snapshot(ranges))

            await gatherResults([Deferred.fromCoroutine(each) for each in (write(), read())])
            for each in found:
                self.assertEqual(([*each], each[keys[0]]), (keys, each[keys[-1]]))

        self.run_test(test)

    def test_snapshot_while_keys_expire(self):
        """It deletes those that had expired at its start, and is of a moment after that."""

        async def test(gateway):
            for number in range(20):
                await gateway.put([b"e%02d" % number], b"", NOW_MS + number * 1000)

            async def go_on():
                gateway.now_ms += 1000
                await gateway.put([b"reads"], b"%d" % len(gateway.reads))

            gateway.after_read = go_on
            found = await gateway.snapshot()
            self.assertEqual(found, {b"e%02d" % n: b"" for n in range(1, 20)} | {b"reads": b"1"})
            self.assertEqual([*await gateway.engine.read([DATA + b"e00"])], [None])

        self.run_test(test)

    def test_folders(self):
        """Any page size gives each name once, and no folder whose keys have all expired."""

        async def test(gateway):
            random, names = Random(1), {}
            for number in range(40):
                name, size = b"p/%d" % number, random.choice((0, 0, 1, 2, 9, 50))
                keys = [b"%s/%d" % (name, at) for at in range(size)] or [name]
                live = random.sample(keys, random.choice((0, 1, len(keys))))
                await gateway.put(keys, b"old", NOW_MS)
                if live:
                    await gateway.put(live, b"value")
                    names |= {name + b"/": b""} if size else {name: b"value"}
            await gateway.put([b"p", b"p0"])
            for options in ({"records_max": 3}, {"bytes_max": 20}, {}):
                for reverse in (True, False):
                    found = await gateway.level(b"p/", reverse=reverse, **options)
                    self.assertEqual(found, sorted(names.items(), reverse=reverse))

        self.run_test(test)

    def test_cost_of_folders(self):
        async def test(gateway):
            await gateway.put(b"few/%d/%d" % (number % 3, number) for number in range(900))
            await gateway.put(b"many/%d%s" % (n, b"/x" * (n % 2)) for n in range(900))
            await gateway.put(b"some/%d/%d" % (number % 35, number) for number in range(1400))
            for reverse in (False, True):
                self.assertEqual(len(await gateway.level(b"few/", reverse=reverse)), 3)
                self.assertLess(sum(gateway.reads), 60)
                self.assertEqual(len(await gateway.level(b"many/", reverse=reverse)), 900)
                self.assertLess(len(gateway.reads), 4)
            self.assertEqual(len(await gateway.level(b"some/")), 35)

        self.run_test(test)


class DictionaryTests(RangeContract, SynchronousTestCase):
    def run_test(self, test):
        network = Network()
        gateway = Gateway(network.host(CLIENT_IP), DictionaryEngine(lambda: 0))
        network.result_of(Deferred.fromCoroutine(test(gateway)))
