"""Writes that change nothing, and writes that trust what the proxy has last seen."""

from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.http.consul import last_seen
from kvtwist.proxies.http.consul.store import Store
from kvtwist.proxies.http.consul.verbs import Entry, Extras
from kvtwist.proxies.http.consul.writes import Writes
from tests.client.recipes.case import simulated, together
from tests.gateway.gateways import Gateways
from tests.proxies.http.consul.case import Proxy, ProxyCase, op


def indexes(reply):
    return [each["KV"]["ModifyIndex"] for each in reply.json["Results"]]


class EqualWriteTests(ProxyCase):
    async def index(self, key="k"):
        return 2 * (await self.kv.get(key)).version

    @simulated
    async def test_it_wakes_no_watcher(self):
        large = "v" * 10_000
        await self.a.put("k", large)
        waiting = [
            self.b.get(f"{each}&index={(await self.b.get(each)).index}")
            for each in ("k?raw", "k?recurse")
        ]
        self.assertTrue(await self.a.put("k", large))
        await self.sleep(5)
        for each in waiting:
            self.assertNoResult(each)
        await self.a.put("k", "new")
        self.assertEqual([(await each).status for each in waiting], [200, 200])

    @simulated
    async def test_only_an_equal_put_reads(self):
        reads = self.calls("transaction")
        for value in "121":
            await self.a.put("k", value)
        self.assertEqual(reads, [])
        await self.a.put("k", "1")
        self.assertEqual(len(reads), 1)

    @simulated
    async def test_a_proxy_that_has_not_seen_the_value_writes_it_once(self):
        seen = []
        for proxy in (self.a, self.b) * 3:
            await proxy.put("k", "v")
            seen.append(await self.index())
        self.assertEqual(seen[2:], [seen[1]] * 4)

    @simulated
    async def test_writes_that_read_need_no_hint(self):
        name = await self.a.session()
        for query in ("flags=1", f"acquire={name}"):
            await self.a.put("k", "old")
            await self.a.put(f"k?{query}", "v")
            index = await self.index()
            self.assertTrue(await Proxy(self.other).put(f"k?{query}", "v"))
            self.assertEqual(await self.index(), index)
            self.assertTrue(await Proxy(self.other, always_write=True).put(f"k?{query}", "v"))
            self.assertGreater(await self.index(), index)

    @simulated
    async def test_one_cas_at_an_index_wins(self):
        await self.a.put("k")
        proxies, index = (self.a, self.b) * 4, await self.index()
        won = await together(each.put(f"k?cas={index}") for each in proxies)
        self.assertEqual(won.count(True), 1)
        guard = op("cas", "k", Index=await self.index())
        calls = [each.txn(guard, op("set", f"booking/{n}")) for n, each in enumerate(proxies)]
        self.assertEqual(sorted([(await each).status for each in calls]), [200, *[409] * 7])
        self.assertEqual(await self.kv.count("booking/"), 1)

    @simulated
    async def test_an_old_hint_loses_no_write(self):
        for interfere in (
            partial(self.b.put, "k", "other"),
            partial(self.b.put, "k?flags=1", "v"),
            partial(self.b.delete, "k"),
            partial(self.kv.put, "k", "v", ttl_seconds=60),
            partial(self.kv.touch, "k", 60),
        ):
            await self.a.put("k", "v")
            await interfere()
            await self.a.put("k", "v")
            self.assertEqual(await self.b.entry("k", "Value", "Flags"), ("dg==", 0))
            self.assertIsNone((await self.kv.get("k")).ttl_seconds)

    @simulated
    async def test_a_change_that_its_group_undoes_counts(self):
        await self.a.put("k", "v")
        index = await self.index()
        await together(self.a.put("k", value) for value in "vwv")
        self.assertGreater(await self.index(), index)

    @simulated
    async def test_a_transaction_keeps_the_index_of_an_equal_key(self):
        for one, two in ("ab", ("{t}a", "{t}b")):
            before = indexes(await self.a.txn(op("set", one, "v"), op("set", two, "1")))
            after = indexes(await self.a.txn(op("set", one, "v"), op("set", two, "2")))
            self.assertEqual(after, [before[0], await self.index(two)])
            self.assertEqual(await self.index(one), before[0])
            self.assertGreater(after[1], before[1])

    @simulated
    async def test_an_equal_key_that_changes_before_the_commit(self):
        for interfere in (partial(self.b.put, "a", "other"), partial(self.kv.touch, "a", 60)):
            await self.a.put("a", "v")
            await self.a.delete("b")
            self.before_next(Writes, "_commit", interfere)
            await self.a.txn(op("set", "a", "v"), op("set", "b"))
            record = await self.kv.get("a")
            self.assertEqual((record.value, record.ttl_seconds), (b"v", None))


class FencedWriteTests(ProxyCase):
    """Those of Vault."""

    async def lock(self, proxy):
        name = await proxy.session(LockDelay=0)
        self.assertTrue(await proxy.put(f"lock?acquire={name}", "me"))
        await proxy.get("lock")
        return name, op("check-session", "lock", Session=name)

    @simulated
    async def test_it_reads_only_for_the_new_index(self):
        _, check = await self.lock(self.a)
        expected = (await self.b.txn(check)).json["Results"]
        reads, read = [], Store.read
        self.patch(Store, "read", lambda *given: reads.append([*given[1]]) or read(*given))
        done = await self.a.txn(check, op("set", "k", "v"))
        self.assertEqual((reads, done.json["Results"][:1]), ([[b"k"]], expected))
        self.assertEqual(indexes(done)[1], (await self.b.get("k")).index)

    @simulated
    async def test_with_a_hash_tag_it_is_one_batch(self):
        proxy = Proxy(self.kv, prefix=b"{v}")
        _, check = await self.lock(proxy)
        batches, transactions = self.calls("batch"), self.calls("transaction")
        done = await proxy.txn(check, op("set", "k", "v"))
        self.assertEqual((len(batches), len(transactions)), (1, 0))
        self.assertEqual(indexes(done)[1], (await proxy.get("k")).index)

    @simulated
    async def test_a_lost_lock_fences(self):
        for prefix in (b"", b"{v}"):
            mine, other = (Proxy(each, prefix=prefix) for each in (self.kv, self.other))
            for method, target in (
                ("PUT", "session/destroy/{}"),
                ("PUT", "kv/lock?release={}"),
                ("DELETE", "kv/lock"),
            ):
                for writes in ([op("set", "k")], [op("delete-tree", "none")], []):
                    name, check = await self.lock(mine)
                    await other.send(method, target.format(name))
                    self.assertEqual((await mine.txn(check, *writes)).status, 409)
                    self.assertEqual((await other.get("k")).status, 404)

    @simulated
    async def test_a_hint_of_another_session_does_not_fence(self):
        await self.lock(self.a)
        check = op("check-session", "lock", Session=await self.a.session())
        await self.b.delete("lock")
        await self.b.put(f"lock?acquire={check['KV']['Session']}")
        self.assertEqual((await self.a.txn(check, op("set", "k"))).status, 200)

    @simulated
    async def test_it_can_write_the_lock_itself(self):
        name, check = await self.lock(self.a)
        await self.b.put("lock", "me")  # LockIndex is 0, as after any plain write
        await self.a.get("lock")
        await self.a.txn(check, op("set", "lock", ""))
        self.assertEqual(await self.b.entry("lock", "Value", "Session"), (None, name))
        await self.a.get("lock")
        await self.a.txn(check, op("delete", "lock"))
        self.assertEqual(await self.contents("kvhttp:m/") | await self.contents("lock"), {})


class HintTests(SynchronousTestCase):
    def test_they_are_bounded(self):
        self.patch(last_seen, "VALUES_MAX", 2)
        self.patch(last_seen, "LOCKS_MAX", 2)
        seen, keys = last_seen.Hints(), (b"a", b"b", b"c")
        for key in keys:
            seen.note(key, Entry(key, b"v", Extras(session="s")))
        self.assertEqual([seen.has_value(key, b"v") for key in keys], [False, False, True])
        self.assertEqual([bool(seen.lock(key, "s")) for key in keys], [False, False, True])

    def test_gateway(self):
        async def use(client):
            proxy = Proxy(client)
            await client.put("a", "v", ttl_seconds=60)
            await proxy.get("a")
            await proxy.put("a", "v")
            self.assertIsNone((record := await client.get("a")).ttl_seconds)
            await proxy.txn(op("set", "a", "v"), op("set", "b"))
            self.assertEqual(await client.get("a"), record)

        gateways = Gateways(1)
        gateways.run(use(gateways.client(1)))
