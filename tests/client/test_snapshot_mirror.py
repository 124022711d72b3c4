"""Snapshot mirrors show only states that have existed."""

from kvtwist.client import Delete, Increment, Put
from kvtwist.client import mirror as mirror_module
from kvtwist.client.kv.snapshots.copy import RangeCopy
from kvtwist.errors import TooLarge
from tests.client import test_mirror
from tests.client.kv.test_snapshots import KEYS, SnapshotCase
from tests.client.recipes.case import start
from tests.cluster import MemoryCluster


class FaultTests(test_mirror.FaultTests):
    snapshot = True


class RestoreTests(test_mirror.RestoreTests):
    snapshot = True


class StateTests(SnapshotCase):
    def test_no_transaction_is_torn(self):
        """Each transaction moves a key and increments the others, also while a node crashes."""
        mirrors, states = [], []

        def record(_):
            states.extend(each.copy() for each in mirrors)

        async def write():
            for n in range(1, 121):
                moved = Delete(f"p/at{n - 1}"), Put(f"p/at{n}", str(n))
                await self.writer.transaction(*moved, *map(Increment, KEYS))

        mirrors.append(self.result(self.client.mirror("p/", snapshot=True, on_change=record)))
        writing = start(write())
        self.cluster.run(1.5)
        self.cluster.crash(2)
        self.result(writing)
        self.cluster.run(5)
        self.assertEqual({(len(each), len({*each.values()})) for each in states}, {(13, 1)})
        numbers = [int(each[KEYS[0]]) for each in states]
        self.assertEqual((numbers, numbers[-1]), (sorted(numbers), 120))
        self.assertGreater(len({*numbers}), 2)

    def test_a_burst_takes_few_refreshes_and_other_keys_none(self):
        mirror, calls = self.result(self.client.mirror("p/", snapshot=True)), []
        refresh = RangeCopy.refresh
        self.patch(RangeCopy, "refresh", lambda copy: calls.append(1) or refresh(copy))
        self.result(self.writer.put_many({f"other/{n}": "" for n in range(300)}))
        self.cluster.run(3)
        self.assertEqual(calls, [])
        self.result(self.writer.put_many({f"p/new{n}": "" for n in range(300)}))
        self.cluster.run(3)
        self.assertEqual(len(mirror), 312)
        self.assertIn(len(calls), (1, 2))

    def test_too_large_for_a_while(self):
        self.patch(mirror_module, "SNAPSHOT_BYTES_MAX", 3000)
        mirror = self.result(self.client.mirror("p/", snapshot=True))
        self.result(self.writer.put("p/large", bytes(3000)))
        self.cluster.run(1)
        self.assertEqual((type(mirror.error), len(mirror)), (TooLarge, 12))
        self.result(self.writer.put("p/large", ""))
        self.cluster.run(11)
        self.assertEqual((mirror.error, len(mirror)), (None, 13))


class MemoryTests(SnapshotCase):
    def make_cluster(self):
        return MemoryCluster(3)

    def test_prefixes_helper_keys_and_expiry(self):
        for prefix in ("app/", "{app}/"):
            view = self.client.with_prefix(prefix)
            mirror = self.result(view.mirror(snapshot=True, helper_keys=False))
            self.result(view.put_many({"a": "1", "a:kvtwist-waiter": ""}, ttl_seconds=2))
            self.cluster.run(1)
            self.assertEqual(mirror.copy(), {b"a": b"1"})
            self.cluster.run(3)
            self.assertEqual(mirror.copy(), {})
