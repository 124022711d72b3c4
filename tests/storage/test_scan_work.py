"""A scan reads only the records that it needs.

These tests matter most on the compiled wheel, where a generator expression becomes a list.
"""

from itertools import product
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.commands import Advance, Write
from kvtwist.core.state.operations import Put
from kvtwist.core.state.records import NEVER
from kvtwist.core.state.scan import ScanRange
from kvtwist.errors import StoreDamaged
from kvtwist.node.replication.serving import range_reads
from kvtwist.storage import records
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import RECORD, data_range
from kvtwist.storage.states import FIRST_DATA_VERSION, scan_group
from tests.storage.test_states import GROUP, Node

FOLDERS = 20
KEYS_PER_FOLDER = 50


class ScanWorkTests(SynchronousTestCase):
    """The state machine is also that of ``--memory`` nodes. An engine under it counts the reads."""

    def setUp(self):
        node = Node(forgetful=lambda: False)
        for folder in range(1, FOLDERS + 1):
            puts = tuple(Put(b"%d/%d" % (folder, at), b"") for at in range(KEYS_PER_FOLDER))
            node.apply_command(folder, Write(0, 1, 0, 0, 0, puts))
        node.close()
        self.state, self.read_count, scan = node.state, 0, node.engine.scan

        def counting(*bounds):
            for each in scan(*bounds):
                self.read_count += 1
                yield each

        self.patch(node.engine, "scan", counting)

    def assert_reads_little(self, count, wanted):
        self.assertEqual(len(self.state.machine.scan(wanted).records), count)
        self.assertIn(self.read_count, (count, count + 1))  # one more shows where the next page is

    def test_the_first_key(self):
        self.assert_reads_little(1, ScanRange(records_max=1))

    def test_the_last_key(self):
        self.assert_reads_little(1, ScanRange(records_max=1, reverse=True))

    def test_folders(self):
        self.assert_reads_little(FOLDERS, ScanRange(separator=b"/"))

    def test_an_iteration_does_not_load_the_partition(self):
        next(iter(self.state.records))
        self.assertEqual(self.read_count, 1)


class CountWorkTests(SynchronousTestCase):
    """Of 100 keys, each third has expired, and each third expires later."""

    def setUp(self):
        self.node = node = Node(forgetful=lambda: False)
        ttls = [(NEVER, 10, 5000 - at)[at % 3] for at in range(100)]
        puts = tuple(Put(b"%02d" % at, b"value", ttl_ms) for at, ttl_ms in enumerate(ttls))
        node.apply_command(1, Write(0, 1, 0, 0, 0, puts))
        node.apply_command(2, Advance(1000))
        node.close()

    def pages(self, **options):
        wanted, pages = ScanRange(counts=True, **options), []
        while True:
            pages.append(page := scan_group(self.node.engine, GROUP, wanted))
            if page.next_key is None:
                return pages
            wanted = wanted.from_bound(page.next_key)

    def count(self, **options):
        return sum(len(page.records) + page.unlisted for page in self.pages(**options))

    def test_any_size_of_pages_gives_the_count(self):
        for size, reverse in product((1, 2, 7, 24, 25, 99, 100), (False, True)):
            self.assertEqual(self.count(records_max=size, reverse=reverse), 67)
            self.assertEqual(self.count(bytes_max=10 * size, reverse=reverse), 67)

    def test_only_the_record_that_expires_first_is_decoded(self):
        with mock.patch.object(records, "decode_record", wraps=records.decode_record) as decode:
            (page,) = self.pages(records_max=50)
        self.assertEqual(([key for key, _ in page.records], page.unlisted), ([b"98"], 66))
        self.assertEqual([page.has_expired(now_ms) for now_ms in (4901, 4902)], [False, True])
        self.assertLessEqual(decode.call_count, 1)

    def test_only_a_page_with_all_records_is_cached(self):
        for size, is_cached in ((50, False), (100, True)):
            (page,) = self.pages(records_max=size)
            self.assertEqual(self.node.state.records.ranges.add(ScanRange(), page), is_cached)

    def test_counted_records_fill_a_trip_to_the_stores_thread(self):
        self.patch(range_reads, "RECORDS_MAX", 100)
        job = range_reads._Job([(GROUP, ScanRange(records_max=50, counts=True), -1)], [])
        self.assertEqual(len(range_reads._read_pages(self.node.engine, [job] * 10)), 2)

    def test_damage_is_reported_or_harmless(self):
        engine, reported = self.node.engine, 0
        for key, frame in [*engine.scan(*data_range(RECORD, GROUP, FIRST_DATA_VERSION))][:3]:
            flipped = [frame[:at] + bytes([frame[at] ^ 4]) + frame[at + 1 :] for at in range(31)]
            for damaged in (*flipped, *(frame[:at] for at in range(len(frame))), frame):
                (batch := Batch()).put(key, damaged)
                engine.commit(batch, sync=False)
                try:
                    self.assertEqual(self.count(records_max=50), 67)
                except StoreDamaged:
                    reported += 1
        self.assertGreaterEqual(reported, 3 * (2 * 31 - 4))  # a count needs no stored length
