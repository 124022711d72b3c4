"""Indexes and blocking queries."""

from functools import partial

from twisted.internet.defer import CancelledError, fail
from twisted.logger import capturedLogs, formatEvent

from kvtwist.client import Client
from kvtwist.errors import DiskFull, Forbidden
from kvtwist.proxies.http.consul import query_wakeups, writes
from kvtwist.proxies.http.consul.indexes import UNKNOWN_INDEX
from kvtwist.testing.network import NetworkQuality
from tests.client.recipes.case import simulated
from tests.cluster import ip_of
from tests.late_refusals import after_no_answer
from tests.proxies.http.consul.case import Proxy, ProxyCase, op


class QueryTests(ProxyCase):
    @simulated
    async def test_a_tree_during_a_rename(self):
        await self.a.put("q/a")
        rename = op("delete", "q/a"), op("set", "q/b")
        self.before_next(writes.Writes, "_attempt", lambda: self.b.txn(*rename))
        results = (await self.a.txn(*[op("get-tree", "q/")] * 2)).json["Results"]
        self.assertEqual([each["KV"]["Key"] for each in results], ["q/b"] * 2)

    @simulated
    async def test_each_change_wakes_and_raises_the_index(self):
        self.a = Proxy(self.kv, always_write=True)
        await self.assert_each_change_wakes(second_put=self.a.put)

    @simulated
    async def test_by_default_a_change_needs_another_value(self):
        await self.assert_each_change_wakes(second_put=partial(self.a.put, value="other"))

    async def assert_each_change_wakes(self, second_put):
        for target in ("p/k?", "p/?recurse&", "p?keys&"):
            index = (await self.a.get(target)).index
            for change in (self.a.put, second_put, self.a.delete, self.a.put, self.kv.delete):
                waiting = self.b.get(f"{target}index={index}")
                await self.a.put("unrelated")
                await self.sleep(0.1)
                self.assertNoResult(waiting)
                await change("p/k")
                await self.sleep(0.1)
                index, before = self.successResultOf(waiting).index, index
                self.assertGreater(index, before)

    @simulated
    async def test_a_change_before_the_watch_has_begun(self):
        self.before_next(query_wakeups.Alarms, "_watch", lambda: self.sleep(1))
        waiting = self.a.get("k?index=1")
        await self.sleep(0.5)
        await self.b.put("k")
        await self.sleep(1)
        self.assertEqual(self.successResultOf(waiting).status, 200)

    @simulated
    async def test_idle_queries_share_watches_and_read_nothing(self):
        self.patch(query_wakeups, "WATCHES_MAX", 2)
        keys, watches = [f"{n // 5}/{n}" for n in range(40)], self.calls("watch")
        waiting = [self.a.get(f"{key}?index=1") for key in keys]
        await self.sleep(1)
        reads = self.calls("transaction")
        await self.sleep(65)
        self.assertEqual((reads, len(watches)), ([], 5))
        await self.other.put_many(dict.fromkeys(keys, ""))
        await self.sleep(query_wakeups.LINGER_SECONDS + 1)
        self.assertEqual({self.successResultOf(each).status for each in waiting}, {200})
        self.assertEqual(self.a.api._queries._alarms._feeds, {})

    @simulated
    async def test_the_ways_in_which_a_wait_ends(self):
        proxy = Proxy(self.kv, waiters_max=3)
        short, left, last, over = (proxy.get(f"k?index=1&wait={n}s") for n in (1, 9, 9, 9))
        self.assertIn(b"--waiters-max", self.successResultOf(over).body)
        self.assertEqual((await short).status, 404)
        left.cancel()
        self.failureResultOf(left, CancelledError)
        proxy.api.stop()
        await self.sleep(0.1)
        self.assertEqual((self.successResultOf(last).index, proxy.api.waiters), (1, 0))

    @simulated
    async def test_waits_spread(self):
        began, ends = self.now, []
        waiting = [self.a.get("k?index=1&wait=16s") for _ in range(20)]
        for each in waiting:
            each.addCallback(lambda _: ends.append(self.now - began))
        await self.sleep(17.1)
        self.assertEqual(len(ends), 20)
        self.assertTrue(16 <= min(ends) < max(ends) - 0.5, ends)

    @simulated
    async def test_a_query_outlasts_an_outage(self):
        waiting = self.a.get("k?index=1")
        await self.sleep(1)
        self.cluster.crash(1)
        await self.sleep(10)
        self.cluster.start_node(1)
        await self.other.put("k", "")
        await self.sleep(4)
        self.assertEqual(self.successResultOf(waiting).status, 200)

    @simulated
    async def test_an_outage_delays_the_end_by_one_timeout(self):
        with self.cut_off(self.kv):
            waiting = self.a.get("k?index=1&wait=1s")
            await self.sleep(15.1)
        self.assertEqual(self.successResultOf(waiting).status, 500)

    @simulated
    async def test_a_known_plain_key_needs_no_sidecar(self):
        await self.a.put("k")
        reads = self.calls("transaction")
        self.assertEqual((await self.a.entry("k", "Flags"), reads), ((0,), []))
        for flags in (7, 0, 8):
            await self.b.put(f"k?flags={flags}")
            self.assertEqual([await self.a.entry("k", "Flags") for _ in "12"], [(flags,)] * 2)
        await self.a.put("k")
        await self.b.delete("k")
        self.assertEqual((await self.a.get("k")).status, 404)

    def test_a_certificate_without_the_meta_prefix(self):
        self.patch(Client, "get", lambda *_: fail(Forbidden()))
        with capturedLogs() as events:
            self.a.api.start()
        self.assertIn("--meta-prefix", formatEvent(*events))

    @simulated
    async def test_a_listing_whose_index_is_refused_late(self):
        await self.a.put("{t}k")
        for refusal in (DiskFull(), Forbidden()):
            error = after_no_answer(refusal)
            self.patch(Client, "compare_and_set", lambda *_, error=error, **__: fail(error))
            for target in ("?recurse", "{t}?recurse"):
                reply = await self.a.get(target)
                self.assertEqual((reply.status, reply.index), (200, UNKNOWN_INDEX), reply.body)

    @simulated
    async def test_nobody_spins_or_hangs_with_an_unusable_index(self):
        await self.a.put("k")
        self.patch(Client, "compare_and_set", lambda *_, **__: fail(DiskFull()))
        for target in ("k?index=1000000", "k?recurse&index=2", "k?recurse&index=1"):
            waiting = self.a.get(target)
            await self.sleep(0.9)
            self.assertNoResult(waiting)
            await self.sleep(0.3)
            self.assertEqual(self.successResultOf(waiting).status, 200)


class TimeoutTests(ProxyCase):
    def reads(self):
        targets = "p/known", "p/other", "p/other", "p/?recurse", "p/?keys&separator=/"
        sessions = self.a.send("GET", "session/list")
        return [*map(self.a.get, targets), self.a.txn(op("get", "p/other")), sessions]

    @simulated
    async def test_reads_outlast_a_stall_and_writes_do_not(self):
        await self.a.put("p/known")
        await self.b.put("p/other")
        with self.cut_off(self.kv):
            reads = self.reads()
            puts = self.a.send("PUT", "kv/k"), self.a.txn(op("get", "p/other"), op("set", "j"))
            await self.sleep(3.2)
            self.assertEqual([self.successResultOf(each).status for each in puts], [500] * 2)
            await self.sleep(1.8)
        self.assertEqual([(await each).status for each in reads], [200] * len(reads))

    @simulated
    async def test_reads_end_by_their_timeout(self):
        await self.a.put("p/known")
        with self.cut_off(self.kv):
            reads = self.reads()
            await self.sleep(7)
            for each in reads:
                self.assertNoResult(each)
            await self.sleep(7.2)
        self.assertEqual({self.successResultOf(each).outcome for each in reads}, {b"not-done"})


class StallTests(ProxyCase):
    size = 3

    @simulated
    async def test_many_readers_outlast_a_frozen_majority(self):
        """As when Vault loads its leases. Most reads wait in the client, which may shed them."""
        await self.a.get("k")
        self.slow_network(NetworkQuality(0.02))
        hosts = [self.cluster.network.host(ip_of(number)) for number in (1, 2)]
        for seconds in (5, 7):
            for each in hosts:
                each.freeze()
            reads = [self.a.get(f"lease/{number}") for number in range(128)]
            await self.sleep(seconds)
            for each in hosts:
                each.thaw()
            self.assertEqual({(await each).status for each in reads}, {404}, seconds)
            await self.sleep(3)


class EmptyListingTests(ProxyCase):
    def listings(self):
        """Each has a prefix of its own, with and without a hash tag."""
        for prefix in (b"", b"{t}:"):
            proxies = [Proxy(each, prefix=prefix) for each in (self.kv, self.other)]
            for number, form in enumerate(("recurse", "keys", "keys&separator=/")):
                yield *proxies, f"{number}/?{form}", f"{number}/k"

    @simulated
    async def test_it_writes_nothing_and_blocks(self):
        await self.kv.put("{t}:other", "")
        for one, two, target, _ in self.listings():
            first, began = await one.get(target), self.now
            later = await two.get(f"{target}&index={first.index}&wait=3s")
            self.assertEqual((first.status, later.index), (404, first.index))
            self.assertGreater(self.now - began, 3)
        self.assertEqual(await self.kv.count(), 1)

    @simulated
    async def test_changes_between_two_queries(self):
        """The record of the index expires before the last key goes."""
        for one, two, target, key in self.listings():
            index, began = (await one.get(target)).index, self.now
            for change, status in ((one.put, 200), (one.delete, 404)):
                await self.kv.delete_prefix("kvhttp:")
                await change(key)
                reply = await two.get(f"{target}&index={index}&wait=5s")
                self.assertEqual(reply.status, status)
                self.assertGreater(reply.index, index)
                index = reply.index
            self.assertLess(self.now - began, 1)
            self.assertEqual((await one.get(target)).status, 404)
            self.assertGreaterEqual((await two.get(target)).index, index)

    @simulated
    async def test_the_first_key_of_a_partition_is_above_the_index(self):
        proxy = Proxy(self.kv, prefix=b"{t}:")
        index = (await proxy.get("?recurse")).index
        await proxy.put("k")
        self.assertGreater(await proxy.entry("k", "ModifyIndex"), (index,))
