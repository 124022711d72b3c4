"""Listings that are large, busy, many or kept."""

from itertools import count

from twisted.internet.defer import CancelledError, gatherResults

from kvtwist.client import RangeCopy
from kvtwist.client.kv import scan
from kvtwist.client.kv.snapshots.rounds import Rounds
from kvtwist.proxies.http.consul import listing_cache, replies
from kvtwist.proxies.http.consul.store import Store
from kvtwist.testing.network import NetworkQuality
from tests.client.recipes.case import simulated, together
from tests.inside import tallies_of
from tests.proxies.http.consul.case import Proxy, ProxyCase, op


class ListingCase(ProxyCase):
    def pages(self):
        return sum(tallies_of(n).by_label["ScanMany"].count for n in self.cluster.nodes.values())

    def writing(self, write, writers=4):
        """Returns a function that ends the writers, and gives the number of their writes."""
        numbers, is_over = count(), []

        async def repeat():
            while not is_over:
                await write(next(numbers))

        running = together(repeat() for _ in range(writers))

        async def end():
            is_over.append(True)
            await running
            return next(numbers)

        return end


class NameTests(ListingCase):
    @simulated
    async def test_keys(self):
        self.patch(replies, "_NAMES_PER_PIECE", 2)
        self.assertEqual((await self.a.get("?keys")).json, [])
        keys = ["a/b/c", "a/b/d", "a/e", "kv", "kvz"]
        await self.kv.put_many(dict.fromkeys(keys, ""))
        self.assertEqual((await self.a.get("?keys")).json, keys)
        self.assertEqual((await self.a.get("?keys&separator=/")).json, ["a/", "kv", "kvz"])
        self.assertEqual((await self.a.get("?keys&separator=v")).json, [*keys[:3], "kv"])
        self.assertEqual((await self.a.get("a/?keys&separator=/")).json, ["a/b/", "a/e"])
        self.assertEqual((await self.a.get("b/?keys")).status, 404)

    @simulated
    async def test_the_limit_counts_the_answer(self):
        await self.kv.put_many({f"a/b/{at}": "" for at in range(100)})
        proxy = Proxy(self.kv, listing_bytes_max=200)
        self.assertEqual((await proxy.get("a/?keys&separator=/")).json, ["a/b/"])
        for target in ("a/b/?keys&separator=/", "a/?keys", "a/?recurse"):
            reply = await proxy.get(target)
            self.assertEqual(reply.status, 413)
            self.assertIn(b"--listing-bytes-max=200", reply.body)

    @simulated
    async def test_flags_do_not_count(self):
        await self.a.txn(*(op("set", f"{at:0100}", Flags=1) for at in range(10)))
        self.assertEqual((await Proxy(self.kv, listing_bytes_max=3560).get("?recurse")).status, 200)
        self.assertEqual((await Proxy(self.kv, listing_bytes_max=2270).get("?recurse")).status, 413)

    @simulated
    async def test_a_tree_writes_nothing(self):
        await self.a.txn(op("get-tree", "p/"))
        self.assertEqual(await self.kv.count(), 0)

    @simulated
    async def test_a_slow_second_pass(self):
        """The first one has met a dead holder."""
        session = await self.a.session()
        await self.a.put(f"p/lock?acquire={session}")
        await self.b.send("PUT", f"session/destroy/{session}")

        async def delay_the_next():
            self.before_next(RangeCopy, "refresh", lambda: self.sleep(14.1))

        self.before_next(Store, "settle", delay_the_next)
        self.assertEqual((await self.a.get("p/?recurse")).status, 200)

    @simulated
    async def test_a_folder_goes_with_its_dead_session(self):
        session = await self.a.session(Behavior="delete")
        await self.a.put(f"p/f/lock?acquire={session}")
        first = await self.a.get("p/?keys&separator=/")
        waiting = self.a.get(f"p/?keys&separator=/&index={first.index}")
        await self.sleep(1)
        await self.b.send("PUT", f"session/destroy/{session}")
        self.assertEqual((first.json, (await waiting).status), (["p/f/"], 404))

    @simulated
    async def test_a_change_inside_a_folder_wakes(self):
        await self.a.put("p/f/a")
        first = await self.a.get("p/?keys&separator=/")
        waiting = self.a.get(f"p/?keys&separator=/&index={first.index}")
        await self.sleep(1)
        self.assertNoResult(waiting)
        await self.b.put("p/f/b")
        await self.sleep(0.1)
        self.assertGreater(self.successResultOf(waiting).index, first.index)

    @simulated
    async def test_progress_outlasts_the_timeout(self):
        self.a = Proxy(self.kv, read_timeout_seconds=3)
        self.patch(scan, "RECORDS_MAX", 10)
        await self.kv.put_many({f"{{t}}{at}": "" for at in range(200)})
        self.slow_network(NetworkQuality(0.15))
        began = self.now
        sent = [self.a.get("{t}?keys") for _ in range(2)]
        self.assertEqual([len((await each).json) for each in sent], [200] * 2)
        self.assertGreater(self.now - began, 2 * 3)


class BusyTests(ListingCase):
    size = 3

    @simulated
    async def test_new_keys_all_the_time(self):
        """A writer's keys appear in their order, and with their flags."""

        async def write(number):
            await self.b.put(f"p/{number:05}?flags={number}", str(number))

        await write(0)
        end = self.writing(lambda number: write(number + 1), writers=1)
        index = 0
        for _ in range(10):
            reply = await self.a.get(f"p/?recurse&index={index}")
            self.assertEqual([each["Flags"] for each in reply.json], [*range(len(reply.json))])
            self.assertGreater(reply.index, index)
            index = reply.index
        tree = (await self.a.txn(op("get-tree", "p/"))).json["Results"]
        self.assertEqual([each["KV"] for each in tree[: len(reply.json)]], reply.json)
        self.assertGreater(await end(), 10)

    @simulated
    async def test_a_stale_listing_has_the_flags_of_each_value(self):
        keys = [f"p/a{number}" for number in range(70)]
        await self.a.txn(*(op("set", key, "one", Flags=1) for key in (*keys, "p/b")))
        second = *(op("set", key, "two", Flags=2) for key in keys), op("set", "p/b")
        self.before_next(Rounds, "read", lambda: self.b.txn(*second))
        found = (await self.a.get("p/?recurse&stale")).json
        self.assertEqual(
            [(e["Value"], e["Flags"]) for e in found], [("dHdv", 2)] * 70 + [(None, 0)]
        )

    @simulated
    async def test_with_a_hash_tag_each_later_write_is_above_the_index(self):
        """The pattern of dskit and consul-replicate, through proxies in turn."""
        proxies = [Proxy(each, prefix=b"{t}:") for each in (self.kv, self.other)]
        seen, index = set(), (await proxies[0].get("p/?recurse")).index
        self.assertGreater(index, 1)
        end = self.writing(lambda number: proxies[1].put(f"p/{number}"))

        async def follow(proxy):
            reply = await proxy.get(f"p/?recurse&index={index}&wait=1s")
            new = {each["Key"] for each in reply.json if each["ModifyIndex"] > index}
            self.assertEqual(new & seen, set())
            seen.update(new)
            return reply.index

        for turn in range(12):
            index = await follow(proxies[turn % 2])
        written = await end()
        index = await follow(proxies[0])
        self.assertEqual(len(seen), written)
        await proxies[0].put("other")
        self.assertEqual([(await p.get("p/?recurse")).index for p in proxies], [index] * 2)

    @simulated
    async def test_with_a_hash_tag_a_distant_proxy_gets_an_index(self):
        """A nearer one always stores a later index first."""
        distant = self.new_client()
        ip, network = self.hosts[distant], self.cluster.network
        network.delay_seconds = lambda *ends: 0.025 if ip in ends else 0.0002
        near, far = (Proxy(each, prefix=b"{t}:") for each in (self.kv, distant))

        async def write(number):
            await near.put("p/a", str(number))
            await near.get("p/?recurse")

        end = self.writing(write, writers=1)
        await self.sleep(0.1)
        reply = await far.get("p/?recurse")
        self.assertGreater(reply.index, reply.json[0]["ModifyIndex"])
        await end()


class ManyTests(ListingCase):
    @simulated
    async def test_listings_queue_unless_there_is_an_outage(self):
        self.patch(listing_cache, "SMALL_AT_ONCE", 4)
        self.slow_network(NetworkQuality(0.15))
        proxy = Proxy(self.kv, read_timeout_seconds=3)
        await proxy.put("k")
        sent = [proxy.get(f"{number // 2}?keys") for number in range(48)]
        self.assertEqual({(await each).status for each in sent}, {404})
        with self.cut_off(proxy.client):
            sent = [proxy.get(f"{number // 2}?keys") for number in range(48)]
            await self.sleep(3.2)
        self.assertEqual({self.successResultOf(each).status for each in sent}, {500})

    @simulated
    async def test_abandoned_listings_do_not_run(self):
        probes = self.calls("change_probe")
        for each in [self.a.get(f"{number}?keys") for number in range(50)]:
            each.cancel()
            self.failureResultOf(each, CancelledError)
        await self.sleep(1)
        self.assertEqual(len(probes), listing_cache.SMALL_AT_ONCE)

    @simulated
    async def test_a_herd_delays_no_latecomer_and_then_idles(self):
        self.patch(listing_cache, "SMALL_AT_ONCE", 2)
        proxy, forms = Proxy(self.kv), ("recurse", "keys", "keys&separator=/")
        await self.kv.put_many({f"w{number}/a/b": "" for number in range(90)})
        listed, ended = [], []

        async def watch(number):
            target = f"w{number}/?{forms[number % 3]}"
            index = (await proxy.get(target)).index
            listed.append(number)
            while self.now < end:
                reply = await proxy.get(f"{target}&index={index}&wait=5s")
                ended.append((reply.status, reply.index - index))

        end = self.now + 12
        watching = together(map(watch, range(90)))
        waiting = [proxy.get(f"{each}?recurse&index=1") for each in (*"abcdef", "watched")]
        await together([self.listed(proxy, "late"), self.listed(proxy, "watched")])
        self.assertLess(len(listed), 8)
        await gatherResults(waiting)
        await self.sleep(3)
        before = self.pages()
        await self.kv.put("other", "")
        await watching
        self.assertEqual((self.pages(), {*ended}), (before, {(200, 0)}))

    async def listed(self, proxy, prefix):
        self.assertEqual((await proxy.get(f"{prefix}?recurse")).status, 404)

    @simulated
    async def test_large_listings_do_not_hold_up_small_ones(self):
        self.patch(listing_cache, "SMALL_BYTES_MAX", 1000)
        await self.kv.put_many({f"{{{tag}}}{at}": "" for tag in "abcd" for at in range(2500)})
        proxy = Proxy(self.kv)
        self.slow_network(NetworkQuality(0.05))
        large = [proxy.get(f"{{{tag}}}?recurse") for tag in "abcd"]
        await self.sleep(0.3)
        self.assertEqual((await proxy.get("small?recurse")).status, 404)
        self.assertNoResult(large[0])
        self.assertEqual([len((await each).json) for each in large], [2500] * 4)

    @simulated
    async def test_kept_listings_are_bounded(self):
        self.patch(listing_cache, "KEPT_BYTES_MAX", 3 * listing_cache.KEPT_BYTES)
        kept = ""
        for prefix in "abcadbac":
            before = self.pages()
            await self.a.get(f"{prefix}?recurse")
            kept += prefix if self.pages() == before else "-"
        self.assertEqual(kept, "---a--a-")

    @simulated
    async def test_proxies_agree_on_the_index(self):
        """One has missed a key that came and went."""
        await self.a.put("p/a")
        await self.a.get("p/?keys")
        await self.a.get("p/?recurse")
        await self.b.put("p/b")
        await self.b.get("p/?keys")
        await self.b.delete("p/b")
        for target in ("p/?keys", "p/?recurse"):
            self.assertEqual((await self.a.get(target)).index, (await self.b.get(target)).index)
