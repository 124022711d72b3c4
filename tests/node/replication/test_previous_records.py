"""A put needs the record that it replaces, and should not wait for it."""

from itertools import product
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import group_of
from kvtwist.errors import StoreFailed
from kvtwist.node.limits import Limits
from kvtwist.node.replication.driving.applier import Applier
from kvtwist.storage import prefetch
from kvtwist.storage.engine import NOT_CACHED
from kvtwist.storage.states import new_state
from kvtwist.testing.memory_engine import MemoryEngine
from tests.durable import DurableCase

LARGE = "v" * 10_000


class ColdDiskTests(DurableCase):
    partitions = 1

    def go_cold(self):
        """Returns what counts the fetches for which a replica waits."""
        self.cluster.run(2.0)
        self.cluster.disks[1].cold = 1.0
        patch = mock.patch.object(Applier, "db_keys", autospec=True, side_effect=Applier.db_keys)
        return self.started(patch)

    def started(self, patch):
        self.addCleanup(patch.stop)
        return patch.start()

    def test_a_large_value_is_replaced_unread(self):
        self.result(self.client.put("k", LARGE, ttl_seconds=5))
        fetch = self.go_cold()
        self.put("k", "new")
        self.assertEqual(fetch.call_count, 0)
        self.assertEqual(self.replicas().replica(group_of(0)).data_bytes, len("knew"))
        self.cluster.run(6.0)
        self.assertEqual(self.get("k"), b"new")

    def test_others_get_the_real_record(self):
        self.result(self.client.put("k", LARGE, ttl_seconds=5))
        self.go_cold()
        self.assertEqual(self.get("k"), LARGE.encode())
        self.result(self.client.put("k", "new", keep_ttl=True))
        self.cluster.run(6.0)
        self.assertIsNone(self.get("k"))

    def test_records_are_read_during_the_sync(self):
        self.assertEqual(self.fetches_for_eight_puts(), 1)

    def test_a_failed_prefetch_is_no_missing_record(self):
        self.started(mock.patch.object(prefetch, "read_records", side_effect=StoreFailed("no")))
        self.assertEqual(self.fetches_for_eight_puts(), 8)

    def fetches_for_eight_puts(self):
        keys = "abcdefgh"
        self.result(self.client.put_many(dict.fromkeys(keys, "old")))
        self.cluster.run(2.0)
        self.put("synced", "")
        self.cluster.crash(1)
        self.restart()
        fetch = self.go_cold()
        for key in keys:
            self.put(key, "longer")
            self.cluster.run(0.3)
        self.assertEqual(self.replicas().replica(group_of(0)).data_bytes, 8 * 7 + len("synced"))
        return fetch.call_count

    def test_the_size_of_the_block_cache(self):
        resize = self.started(mock.patch.object(MemoryEngine, "resize_cache"))
        self.cluster.crash(1)
        self.cluster.start_node(1, limits=Limits(cache_bytes=5 << 20))
        resize.assert_called_once_with(5 << 20)


class LatePrefetchTests(SynchronousTestCase):
    def test_it_never_brings_an_old_record_back(self):
        """It begins and ends at each point of a change."""
        old, new = (b"old", 1, 0), (b"new", 2, 0)
        for begin, end in product(range(3), repeat=2):
            state = new_state(1, MemoryEngine(), lambda _: NOT_CACHED, 1, 0)
            records = state.records
            records.add_fetched({b"k": old})
            for step in range(3):
                if step == 1:
                    records.put(b"k", new)
                if step == 2:
                    state.committed(state.take_batch()[1])
                if step == begin:
                    records.begin_prefetch(b"k")
                if step == end:
                    records.end_prefetch(b"k", old)
            self.assertFalse(records.is_missing(b"k"))
            self.assertEqual(records.get(b"k"), new, (begin, end))
