"""`count` and `delete_prefix`."""

from unittest import mock

from twisted.internet.defer import fail
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.kv import ranges
from kvtwist.errors import Forbidden, ManyFailed, NoAnswer, OutcomeUnknown, Unavailable
from kvtwist.node.requests import scans
from kvtwist.storage import records
from tests.cluster import MemoryCluster
from tests.durable import DurableCase


class LargeCountTests(DurableCase):
    partitions = 1

    def test_it_decodes_few_records_and_leaves_out_expired_ones(self):
        self.patch(scans, "RECORDS_MAX", 10)
        self.result(self.client.put_many({f"a/{at:03}": "" for at in range(100)}))
        self.result(self.client.put_many({f"a/{at:03}+": "" for at in range(20)}, ttl_seconds=5))
        with mock.patch.object(records, "decode_record", wraps=records.decode_record) as decode:
            self.assertEqual(self.result(self.client.count("a/")), 120)
        self.assertLess(decode.call_count, 5)
        self.cluster.run(5.0)
        self.assertEqual(self.result(self.client.count("a/")), 100)


class RangeTests(SynchronousTestCase):
    def setUp(self):
        cluster = MemoryCluster(1)
        cluster.found()
        self.client, self.result = cluster.client(), cluster.network.result_of
        self.result(self.client.put_many(dict.fromkeys(["a", "a/1", "a/2", "a/3", "a0"], "")))

    def test_count(self):
        self.assertEqual(self.result(self.client.count()), 5)
        self.assertEqual(self.result(self.client.count("a/")), 3)
        self.assertEqual(self.result(self.client.count("a/", start="a/2", end="a/3")), 1)

    def test_delete_in_parts(self):
        parts, delete_many = [], self.client._kv.delete_many
        self.patch(ranges, "KEYS_AT_ONCE", 2)
        self.patch(
            self.client._kv, "delete_many", lambda keys: parts.append(keys) or delete_many(keys)
        )
        self.assertEqual(self.result(self.client.delete_prefix("a/")), 3)
        self.assertEqual(parts, [[b"a/1", b"a/2"], [b"a/3"]])
        self.assertEqual(self.result(self.client.delete_prefix("a/")), 0)

    def test_arguments(self):
        self.assertRaises(ValueError, self.client.delete_prefix, "")
        self.assertRaises(TypeError, self.client.delete_prefix, None)
        self.assertRaises(TypeError, self.client.count, start=1)

    def test_errors(self):
        """An error says "not done" only if no key can have been deleted."""
        for existed, errors, expected in (
            (False, [Forbidden()], Forbidden),
            (False, [Unavailable(), NoAnswer()], NoAnswer),
            (True, [Unavailable()], OutcomeUnknown),
        ):
            failed = ManyFailed(results={b"a/1": existed}, errors=dict(enumerate(errors)))
            self.patch(self.client._kv, "delete_many", lambda _, failed=failed: fail(failed))
            self.assertRaises(expected, self.result, self.client.delete_prefix("a/"))
