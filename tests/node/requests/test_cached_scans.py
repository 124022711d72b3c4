"""A repeated scan does not read the store, and finds what the store would."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from kvtwist.core.state.scan import ScanRange
from kvtwist.errors import Unavailable
from kvtwist.node.replication.serving import range_reads
from tests.client.kv.test_scan import items_of
from tests.durable import DurableCase
from tests.inside import partitions_of

KEYS = [b"a/%d/x" % number for number in range(9)]


class CachedScanTests(DurableCase):
    size = 3

    def setUp(self):
        super().setUp()
        self.result(self.client.put_many(dict.fromkeys([b"a", *KEYS, b"a0"], "old")))
        self.assertEqual(self.keys(), KEYS)
        self.reads, scan_group = [], range_reads.scan_group
        self.patch(range_reads, "scan_group", lambda *a: self.reads.append(a) or scan_group(*a))

    def scan(self, prefix="a/", **options):
        return self.result(Deferred.fromCoroutine(items_of(self.client, prefix, **options)))

    def keys(self, prefix="a/", **options):
        return [each.key for each in self.scan(prefix, **options)]

    def leader(self):
        return next(n for n in self.cluster.nodes if self.replicas(n).partition(0).leads)

    def test_options(self):
        self.assertEqual(self.keys(reverse=True), KEYS[::-1])
        self.assertEqual(self.keys(reverse=True, limit=1), KEYS[-1:])
        self.assertEqual(self.keys(start=KEYS[2], end=KEYS[5]), KEYS[2:5])
        self.assertEqual({each.value for each in self.scan(keys_only=True)}, {b""})
        self.assertEqual({each.value for each in self.scan(snapshot=True)}, {b"old"})
        self.assertEqual(self.reads, [])
        self.assertEqual(self.keys("a", separator="/"), [b"a", b"a/", b"a0"])
        self.assertEqual(self.keys("a"), [b"a", *KEYS, b"a0"])

    def test_writes_and_the_cursor(self):
        async def check():
            await self.client.delete(KEYS[0])
            await self.client.put("a/new", "new")
            scan = self.client.scan("a/")
            self.assertEqual([each.key async for each in scan], [*KEYS[1:], b"a/new"])
            await self.client.put("a/new", "later")
            async with self.client.watch(prefix="a/", after=scan.cursor) as watch:
                self.assertEqual((await anext(watch)).value, b"later")

        self.result(Deferred.fromCoroutine(check()))
        self.assertEqual(self.reads, [])

    def test_touch_and_expiry(self):
        """A touch has no revision, and an expiry by the leader's clock has no entry."""
        for node in self.cluster.nodes.values():
            partitions_of(node).pause_expiry(True)
        self.result(self.client.touch(KEYS[0], ttl_seconds=1))
        self.cluster.run(0.5)
        self.assertAlmostEqual(self.scan()[0].ttl_seconds, 0.5, places=1)
        self.cluster.run(0.6)
        self.assertEqual((self.keys(), self.reads), (KEYS[1:], []))

    def test_only_a_lock_in_the_range_needs_the_store(self):
        partition, wanted = self.replicas(self.leader()).partition(0), ScanRange(b"a/", b"a0")
        partition.machine.locks = {b"a0": None}
        self.assertIsNotNone(partition.cached_page(wanted))
        partition.machine.locks = {b"a/absent": None}
        self.assertIsNone(partition.cached_page(wanted))

    def test_no_majority(self):
        for number in {1, 2, 3} - {self.leader()}:
            self.cluster.crash(number)
        (leader,) = self.cluster.nodes.values()
        reading = partitions_of(leader).scan(0, ScanRange(b"a/", b"a0"))
        self.assertRaises(Unavailable, self.result, reading)


class SharedLogTests(CachedScanTests):
    groups = "one"
