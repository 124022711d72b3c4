"""Writes that trust what the proxy has last seen."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.http.consul import hints
from kvtwist.http.consul.store import Store
from kvtwist.http.consul.verbs import Entry, Extras
from tests.http.consul.case import Proxy, ProxyCase, op
from tests.recipes.case import simulated


def indexes(reply):
    return [each["KV"]["ModifyIndex"] for each in reply.json["Results"]]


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
        self.patch(hints, "LOCKS_MAX", 2)
        seen, keys = hints.Hints(), (b"a", b"b", b"c")
        for key in keys:
            seen.note(key, Entry(key, b"v", Extras(session="s")))
        self.assertEqual([bool(seen.lock(key, "s")) for key in keys], [False, False, True])
