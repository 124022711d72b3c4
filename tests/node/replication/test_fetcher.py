"""The groups of a node share their trips to the disk."""

from twisted.internet.defer import gatherResults

from kvtwist.errors import StoreDamaged
from kvtwist.storage import records
from kvtwist.testing.memory_engine import MemoryEngine
from tests.durable import DurableCase

VALUES = {b"key-%d" % number: b"%d" % number for number in range(64)}


class FetcherTests(DurableCase):
    size = 3
    partitions = 16

    def setUp(self):
        super().setUp()
        self.result(self.client.put_many(VALUES))
        self.cluster.run(5)
        for number in (1, 2, 3):
            self.cluster.go_cold(number)
        self.calls, get_many = [], MemoryEngine.get_many
        self.patch(MemoryEngine, "get_many", lambda *all: self.calls.append(1) or get_many(*all))

    def test_get_many(self):
        found = self.result(self.client.get_many(VALUES))
        self.assertEqual({key: each.value for key, each in found.items()}, VALUES)
        self.assertIn(len(self.calls), range(3, 9))

    def test_put_many(self):
        self.result(self.client.put_many(dict.fromkeys(VALUES, "")))
        self.cluster.run(1)
        self.assertIn(len(self.calls), range(3, 16))
        self.assert_only_keys_are_counted()

    def test_single_puts(self):
        """They do not wait for the records that they replace."""
        self.result(gatherResults([self.client.put(key, "") for key in VALUES]))
        self.cluster.run(1)
        self.assert_only_keys_are_counted()

    def assert_only_keys_are_counted(self):
        for number in (1, 2, 3):
            sizes = [each.machine.data_bytes for each in self.replicas(number).partitions.values()]
            self.assertEqual(sum(sizes), sum(map(len, VALUES)))

    def test_a_damaged_record_stops_only_its_own_replica(self):
        def read_record(db_key, frame, sound=records.read_record):
            if db_key.endswith(b"key-7") and not stopped():
                raise StoreDamaged("a bit has flipped")
            return sound(db_key, frame)

        def stopped():
            return sum(len(self.replicas(number).stopped()) for number in (1, 2, 3))

        self.patch(records, "read_record", read_record)
        self.client.get_many(VALUES).addErrback(lambda _: None)
        self.cluster.run(0.1)
        self.assertEqual((stopped(), len(self.flushLoggedErrors(StoreDamaged))), (1, 1))
