"""Scans: all keys of a cluster, in byte order."""

from __future__ import annotations

from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Item
from kvtwist.client.kv import scan as client_scan
from kvtwist.core.state.scan import EXPIRED_MAX
from kvtwist.errors import Unavailable
from kvtwist.node.partitions.expiry import Expiry
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.replication.serving import range_reads
from kvtwist.node.requests import page_answers
from kvtwist.testing.memory_engine import MemoryView
from kvtwist.wire.pages import ANSWER_BYTES_MAX
from tests.cluster import MemoryCluster
from tests.durable import DurableCase, DurableCluster
from tests.inside import partitions_of, tallies_of


async def items_of(client: Client, *arguments: Any, **options: Any) -> list[Item]:
    return [item async for item in client.scan(*arguments, **options)]


class ScanCase(SynchronousTestCase):
    cluster: MemoryCluster
    client: Client

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def scan(self, *arguments: Any, **options: Any) -> list[Item]:
        scanning = Deferred.fromCoroutine(items_of(self.client, *arguments, **options))
        found: list[Item] = self.result(scanning)
        return found

    def keys(self, *arguments: Any, **options: Any) -> list[bytes]:
        return [item.key for item in self.scan(*arguments, **options)]


class MemoryTests(ScanCase):
    """What holds for all clusters, with one in memory."""

    def setUp(self) -> None:
        self.cluster = self.make_cluster()
        self.cluster.found()
        self.client = self.cluster.client()

    def make_cluster(self) -> MemoryCluster:
        return MemoryCluster(3)

    def test_ranges(self) -> None:
        """Each key comes once, in byte order, and with its value."""
        random = Random(1)
        keys = sorted({random.randbytes(random.randrange(1, 4)) for _ in range(3000)})
        self.result(self.client.put_many({key: key[::-1] for key in keys}))
        found = self.scan()
        self.assertEqual([item.key for item in found], keys)
        self.assertEqual([item.value for item in found], [key[::-1] for key in keys])
        for prefix in (b"a", b"\xff", b"\xff\xff", b"ab\xff"):
            self.assertEqual(self.keys(prefix), [key for key in keys if key.startswith(prefix)])
        for start, end in ((b"", b"b"), (b"b", None), (b"ab", b"bc"), (b"c", b"b")):
            expected = [key for key in keys if start <= key and (end is None or key < end)]
            self.assertEqual(self.keys(start=start, end=end), expected)
            self.assertEqual(self.keys(start=start, end=end, reverse=True), expected[::-1])
        self.assertEqual(
            self.keys(b"a", start=b"ab", end=b"x", limit=2), self.keys(b"a", start=b"ab")[:2]
        )
        self.assertEqual(self.scan(limit=0), [])
        self.assertEqual(self.scan(limit=1.0, keys_only=1), self.scan(limit=1, keys_only=True))
        self.assertEqual(self.keys(b"a", limit=float("inf")), self.keys(b"a"))

    def test_values(self) -> None:
        """An item has its version and the time that is left. Without values, it has the rest."""
        version = self.result(self.client.put("a", "1", ttl_seconds=60))
        other = self.result(self.client.put("b", "2"))
        self.cluster.run(10.0)
        first, second = self.scan()
        self.assertEqual((first.key, first.value, first.version), (b"a", b"1", version))
        self.assertTrue(49.0 < (first.ttl_seconds or 0.0) <= 50.0, first)
        self.assertEqual(second, Item(b"b", b"2", other, None))
        self.assertEqual([item.value for item in self.scan(keys_only=True)], [b"", b""])
        self.cluster.run(60.0)
        self.assertEqual(self.keys(), [b"b"])

    def test_empty_page(self) -> None:
        """A page can have expired keys only. The scan goes on after it."""
        keys = [f"{{tag}}{number:04}" for number in range(EXPIRED_MAX + 5)]
        self.result(self.client.put_many(dict.fromkeys(keys, ""), ttl_seconds=1))
        self.cluster.run(1.0)
        self.result(self.client.put("{tag}last", ""))
        self.assertEqual(self.keys("{tag}"), [b"{tag}last"])

    def test_tag(self) -> None:
        """A prefix with a whole tag needs one partition only."""
        keys = [f"{{user:42}}:{number}" for number in range(5)]
        self.result(self.client.put_many(dict.fromkeys(keys, "x")))
        read: list[int] = []
        for node in self.cluster.nodes.values():
            partitions = partitions_of(node)

            def scan(number: int, *rest: Any, before: Any = partitions.scan_into) -> Any:
                read.append(number)
                return before(number, *rest)

            self.patch(partitions, "scan_into", scan)
        self.assertEqual(self.keys("{user:42}:"), [key.encode() for key in keys])
        self.assertEqual(len({*read}), 1)

    def test_folders(self):
        """One level, as a model folds it, with any bounds, direction and separator."""
        random = Random(2)
        parts = (b"a", b"b", b"/", b"//", b"\xff", b"0")
        keys = sorted({b"".join(random.choices(parts, k=random.randint(1, 6))) for _ in range(600)})
        self.result(self.client.put_many(dict.fromkeys(keys, "v")))
        self.patch(client_scan, "RECORDS_MAX", 3)
        for prefix, separator, start, end in (
            (b"", b"/", b"", None),
            (b"a/", b"/", b"", None),
            (b"a", b"//", b"", None),
            (b"", b"\xff", b"", None),
            (b"", b"/", b"a/b", b"b/b"),
        ):
            names = {}
            for key in keys:
                if key.startswith(prefix) and start <= key and (end is None or key < end):
                    name, found, _ = key[len(prefix) :].partition(separator)
                    names[prefix + name + found] = (b"", False) if found else (b"v", True)
            for reverse, snapshot in ((False, False), (True, False), (True, True)):
                options = {"start": start, "end": end, "reverse": reverse, "snapshot": snapshot}
                found = self.scan(prefix, separator=separator, **options)
                expected = sorted(names.items(), reverse=reverse)
                self.assertEqual([(e.key, (e.value, e.version > 0)) for e in found], expected)
                first = self.keys(prefix, separator=separator, limit=3, **options)
                self.assertEqual(first, [name for name, _ in expected[:3]])

    def test_anext_with_a_default(self):
        """As the blocking and asyncio clients call it, here across pages and for a long value."""
        self.patch(client_scan, "RECORDS_MAX", 2)
        self.result(self.client.put_many(dict.fromkeys([f"{{t}}{at}" for at in range(9)], "")))

        async def read():
            items, count = self.client.scan(), 0
            while await anext(items, None):
                count += 1
            async with self.client.watch(after=items.cursor) as watch:
                await self.client.put("long", bytes(5000))
                return count, (await anext(watch, None)).key

        self.assertEqual(self.result(Deferred.fromCoroutine(read())), (9, b"long"))

    def test_a_folder_of_expired_keys(self):
        gone = [f"{folder}/{{t}}{at:04}" for folder in "ab" for at in range(EXPIRED_MAX + 5)]
        self.result(self.client.put_many(dict.fromkeys(gone, ""), ttl_seconds=5))
        self.result(self.client.put("b/{t}z", ""))
        self.patch(Expiry, "tick", lambda *_: None)
        self.assertEqual(self.keys(separator="/"), [b"a/", b"b/"])
        self.cluster.run(5.0)
        self.assertEqual(self.keys(separator="/"), [b"b/"])
        view = self.client.with_prefix("b")
        self.assertEqual(
            self.result(Deferred.fromCoroutine(items_of(view, separator="/")))[0].key, b"/"
        )

    def test_one_request_for_each_node(self):
        keys = [f"k{at:04}" for at in range(5000)]
        self.result(self.client.put_many(dict.fromkeys(keys, "x" * 1000)))
        self.cluster.run(5.0)
        leaders = {*self.result(self.client.topology()).leaders}
        for call, result in (
            (lambda: len(self.keys("k00")), 100),
            (lambda: self.result(self.client.count("k")), 5000),
        ):
            before = self.reads()
            self.assertEqual(call(), result)
            self.assertEqual(self.reads() - before, len(leaders))

    def reads(self):
        return sum(tallies_of(each).status()["reads"] for each in self.cluster.nodes.values())

    def test_an_answer_is_bounded(self):
        """Long values of several partitions do not come together."""
        values = {b"k%d" % at: bytes([at]) * ANSWER_BYTES_MAX for at in range(12)}
        for key, value in values.items():
            self.result(self.client.put(key, value))
        sizes, scan_answer = [], page_answers.scan_answer

        def measured(*arguments):
            answer = scan_answer(*arguments)
            sizes.append(sum(map(len, answer["values"] or ())))
            return answer

        self.patch(page_answers, "scan_answer", measured)
        self.assertEqual({each.key: each.value for each in self.scan()}, values)
        self.assertLess(max(sizes), 2 * ANSWER_BYTES_MAX)

    def test_arguments(self) -> None:
        """Wrong arguments are errors at once, and not when the scan begins."""
        self.assertRaises(TypeError, self.client.scan, 42)
        self.assertRaises(TypeError, self.client.scan, separator=1)
        self.assertRaises(ValueError, self.client.scan, separator="")
        for limit in (-1, 1.5, float("nan")):
            self.assertRaises(ValueError, self.client.scan, limit=limit)

    def test_abandoned(self) -> None:
        """A program may stop in the middle. Nothing is left over."""
        self.result(self.client.put_many({f"key-{at:04}": "x" * 500 for at in range(4000)}))

        async def first() -> bytes:
            async for item in self.client.scan():
                return item.key
            raise AssertionError("there are keys")

        self.assertEqual(self.result(Deferred.fromCoroutine(first())), b"key-0000")
        self.cluster.run(10.0)
        self.assertEqual(self.flushLoggedErrors(), [])


class DiskTests(MemoryTests):
    def make_cluster(self) -> MemoryCluster:
        return DurableCluster(3, partitions=4)

    def test_own_writes(self) -> None:
        """A scan shows every write that was answered before, and those that other clients have
        overwritten."""
        other = self.cluster.client()
        for number in range(30):
            self.result(other.put(f"key-{number % 7}", str(number)))
            self.assertIn(str(number).encode(), [item.value for item in self.scan()])

    def test_a_node_dies(self) -> None:
        """The scan goes on with the new leaders. Keys that were there all the time come once."""
        keys = [f"key-{at:05}".encode() for at in range(6000)]
        self.result(self.client.put_many(dict.fromkeys(keys, "x")))
        found: list[bytes] = []

        async def scan() -> None:
            async for item in self.client.scan():
                found.append(item.key)
                if len(found) == 3000:
                    self.cluster.crash(1)

        self.result(Deferred.fromCoroutine(scan()))
        self.assertEqual(found, keys)

    def test_no_majority(self) -> None:
        """Without a majority there is no current state, and the scan says so."""
        self.result(self.client.put("a", "1"))
        self.cluster.crash(1)
        self.cluster.crash(2)
        scanning = Deferred.fromCoroutine(items_of(self.client))
        self.cluster.run(20.0)
        self.failureResultOf(scanning, Unavailable)


class WorkTests(ScanCase):
    """What a scan makes a node read."""

    def setUp(self) -> None:
        self.cluster = DurableCluster(1, partitions=2)
        self.cluster.found()
        self.client = self.cluster.client()
        self.all = [b"{t}%03d" % number for number in range(100)]
        self.result(self.client.put_many(dict.fromkeys(self.all, "")))
        self.pages = self.records = 0
        read_page, scan = self.client._kv.pages.read, MemoryView.scan

        def counted_page(trace, seconds, arguments, bounds):
            self.pages += len(bounds)
            return read_page(trace, seconds, arguments, bounds)

        def counted_scan(*arguments: Any, **options: Any) -> Any:
            for key, value in scan(*arguments, **options):
                self.records += b"{t}" in key
                yield key, value

        self.patch(self.client._kv.pages, "read", counted_page)
        self.patch(MemoryView, "scan", counted_scan)

    def test_first_page(self) -> None:
        """In both directions, ten items take one page of each partition, and eleven records."""
        for reverse in (False, True):
            for prefix, pages in (("{t}", 1), ("", 2)):
                self.pages = self.records = 0
                found = self.keys(prefix, limit=10, reverse=reverse)
                self.assertEqual(found, sorted(self.all, reverse=reverse)[:10])
                self.assertEqual((self.pages, self.records), (pages, 11))

    def test_a_folder_costs_one_record(self):
        self.assertEqual(self.keys("{t}", separator="0"), [b"{t}0"])
        self.assertEqual((self.pages, self.records), (1, 1))

    def test_prefetch(self) -> None:
        """The next page is on its way, unless it is beyond the limit."""
        self.patch(client_scan, "RECORDS_MAX", 10)
        pages = []

        async def scan() -> None:
            pages.extend([self.pages async for _ in self.client.scan("{t}", limit=30)])

        self.result(Deferred.fromCoroutine(scan()))
        self.assertEqual((pages[::10], self.pages), ([2, 3, 3], 3))

    def test_helper_keys(self) -> None:
        """They do not count for the limit, and do not take a page each."""
        helpers = [b"{t}000:%03d:kvtwist-waiter" % number for number in range(100)]
        self.result(self.client.put_many(dict.fromkeys(helpers, "")))
        self.assertEqual(self.keys("{t}", limit=2, helper_keys=False), self.all[:2])
        self.assertEqual(self.pages, 6)
        self.assertEqual(self.keys(limit=2), [self.all[0], helpers[0]])
        self.assertEqual(self.keys(helper_keys=False, reverse=True), self.all[::-1])


class ManyPartitionsTests(ScanCase):
    def test_order(self):
        """More partitions have further pages than the client keeps apart."""
        self.patch(client_scan, "RECORDS_MAX", 3)
        self.cluster = MemoryCluster(1, partitions=64)
        self.cluster.found()
        self.client = self.cluster.client()
        keys = [b"%03d" % number for number in range(500)]
        self.result(self.client.put_many(dict.fromkeys(keys, "")))
        self.assertEqual(self.keys(), keys)
        self.assertEqual(self.keys(reverse=True, limit=400), keys[::-1][:400])


class TurnTests(DurableCase):
    def test_few_at_once(self) -> None:
        """A node reads few pages at the same time, however many are asked for."""
        now = most = 0
        self.patch(range_reads, "PAGES_PER_JOB_MAX", 4)
        store = partitions_of(self.cluster.nodes[1])._store
        before = store.read

        def read(job: Any) -> Any:
            nonlocal now, most
            now += 1
            most = max(most, now)

            def ended(result: Any) -> Any:
                nonlocal now
                now -= 1
                return result

            return before(job).addBoth(ended)

        self.patch(store, "read", read)
        scanning = [Deferred.fromCoroutine(items_of(self.client)) for _ in range(20)]
        for each in scanning:
            self.assertEqual(self.result(each), [])
        self.assertEqual(most, PAGES_AT_ONCE)


class FarTests(DurableCase):
    size = 3

    def test_a_wait_for_the_quorum_takes_no_turn(self) -> None:
        """With 150 ms between the nodes, two turns would give a node 13 pages a second."""
        self.result(Deferred.fromCoroutine(items_of(self.client)))
        self.cluster.network.delay_seconds = lambda *_: 0.075
        scanning = [Deferred.fromCoroutine(items_of(self.client)) for _ in range(8)]
        self.cluster.run(0.5)
        self.assertEqual([*map(self.successResultOf, scanning)], [[]] * 8)
