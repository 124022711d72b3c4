"""PUT, DELETE, ``txn`` and plain reads."""

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import ConfigurationError
from kvtwist.proxies.http.consul import writes
from kvtwist.proxies.http.consul.layout import Layout
from tests.client.recipes.case import simulated, together
from tests.cluster import MemoryCluster
from tests.gateway.gateways import Gateways
from tests.proxies.http.consul.case import Proxy, ProxyCase, op


class KeyTests(ProxyCase):
    @simulated
    async def test_native_clients_share_the_keys(self):
        await self.a.put("k", "plain")
        self.assertEqual(await self.contents(), {"k": "plain"})
        await self.a.put("k?flags=7", "flagged")
        self.assertEqual(await self.b.entry("k", "Flags"), (7,))
        version = await self.kv.put("k", "hi")
        found = await self.b.entry("k", "Flags", "Value", "ModifyIndex")
        self.assertEqual(found, (0, "aGk=", 2 * version))
        await self.a.delete("k")
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_keys_with_braces_share_no_sidecar(self):
        keys = ["a", "a{a}", "a{a}{}", "{a}"]
        for flags, key in enumerate(keys, 1):
            await self.a.put(f"{key}?flags={flags}")
        self.assertTrue(await self.a.put("}{"))
        listed = {each["Key"]: each["Flags"] for each in (await self.a.get("?recurse")).json}
        self.assertEqual(listed, dict(zip(["}{", *keys], range(5), strict=True)))

    @simulated
    async def test_one_of_many_wins_a_cas(self):
        batches, index = self.calls("batch"), 0
        for clients in (1, 8, 256):
            proxies = ([self.a, self.b] * clients)[:clients]
            won = await together(p.put(f"k?cas={index}", str(n)) for n, p in enumerate(proxies))
            self.assertEqual((won.count(True), won.count(False)), (1, clients - 1))
            self.assertEqual(int((await self.a.get("k?raw")).body), won.index(True))
            self.assertEqual({*await together(p.put("k?flags=1") for p in proxies)}, {True})
            index = (await self.a.get("k")).index
        self.assertLess(len(batches), 30)

    @simulated
    async def test_a_refusal_does_not_fail_its_group(self):
        proxy = Proxy(self.kv, value_bytes_max=1 << 30)
        sent = [proxy.send("PUT", "kv/k", value) for value in ("a", "b", "c" * (17 << 20))]
        self.assertEqual([(await each).status for each in sent], [200, 200, 413])

    @simulated
    async def test_transaction(self):
        done = await self.a.txn(*(op("cas", key, "1", Flags=3) for key in "abcd"), op("get", "a"))
        results = [each["KV"] for each in done.json["Results"]]
        self.assertEqual([each["Value"] for each in results], [None] * 4 + ["MQ=="])
        for each in results:
            found = await self.b.entry(each["Key"], "ModifyIndex", "Flags")
            self.assertEqual(found, (each["ModifyIndex"], 3))
        failed = await self.a.txn(op("delete", "a"), op("get", "a"), op("check-not-exists", "b"))
        self.assertEqual([each["OpIndex"] for each in failed.json["Errors"]], [1, 2])
        self.assertEqual((failed.status, (await self.a.get("a")).status), (409, 200))

    @simulated
    async def test_an_overwritten_result_has_no_usable_index(self):
        self.before_next(writes.Writes, "_read_back", lambda: self.b.put("a", "theirs"))
        done = await self.a.txn(op("set", "a"), op("set", "b"))
        index = done.json["Results"][0]["KV"]["ModifyIndex"]
        self.assertIs(await self.a.put(f"a?cas={index}"), False)

    @simulated
    async def test_recursive_delete(self):
        self.patch(writes, "KEYS_MAX", 3)
        proxy = Proxy(self.kv, prefix=b"k")
        name = await proxy.session()
        await self.kv.put("other", "")
        before = await self.contents()
        await together(proxy.put(f"{key}?acquire={name}") for key in "abcdwxyz")
        self.assertEqual((await proxy.txn(*[op("get-tree", "")] * 2)).status, 413)
        with capturedLogs() as logs:
            self.assertTrue(await proxy.delete("?recurse"))
        self.assertEqual(await self.contents(), before)
        self.assertIn("deleted 8 keys with the prefix 'k'", " ".join(map(formatEvent, logs)))

    @simulated
    async def test_a_recursive_delete_refuses_a_queue(self):
        self.patch(writes, "KEYS_MAX", 8)
        proxy = Proxy(self.kv, prefix=b"k")
        await self.kv.queue("kz").put("job")
        self.assertEqual((await proxy.txn(op("delete-tree", "z"))).status, 400)
        await together(proxy.put(key) for key in "abcdefghi")
        before = await self.contents()
        self.assertEqual((await proxy.send("DELETE", "kv/?recurse")).status, 400)
        self.assertEqual(await self.contents(), before)

    @simulated
    async def test_a_tree_does_not_get_the_keys_of_another_request_in_its_commit(self):
        self.before_next(writes.Writes, "_commit", lambda: self.sleep(0.3))
        requests = op("set", "a"), op("set", "tree/new"), op("get-tree", "tree/")
        sent = [self.a.txn(op("set", "hot", f"{n}"), each) for n, each in enumerate(requests)]
        self.assertEqual([len((await each).json["Results"]) for each in sent], [2, 2, 1])

    @simulated
    async def test_writes_do_not_queue_for_a_lock_that_they_only_check(self):
        name = await self.a.session()
        await self.a.put(f"lock?acquire={name}")
        self.before_next(writes.Writes, "_commit", lambda: self.sleep(0.5))
        check = op("check-session", "lock", Session=name)
        slow, fast = (self.a.txn(check, op("set", key)) for key in "ab")
        self.assertEqual((await fast).status, 200)
        self.assertNoResult(slow)
        await slow

    @simulated
    async def test_outage(self):
        """Requests that wait for others have no more time than those."""
        self.a = Proxy(self.kv, read_timeout_seconds=3)
        await self.a.put("k", "old")
        self.enterContext(self.cut_off(self.kv))
        sent = [self.a.send(method, "kv/k") for method in ("PUT", "PUT", "GET", "GET")]
        sent += self.a.get("?recurse"), self.a.send("GET", "status/leader")
        await self.sleep(3.2)
        replies = [*map(self.successResultOf, sent)]
        self.assertEqual({each.status for each in replies}, {500})
        self.assertEqual(replies[0].outcome, b"unknown")
        self.assertEqual({each.outcome for each in replies[2:]}, {b"not-done"})

    @simulated
    async def test_bad_requests(self):
        for status, *request in (
            (501, "GET", "catalog/nodes"),
            (501, "PUT", "agent/service/register"),
            (501, "GET", "kv?keys"),
            (405, "POST", "kv/k"),
            (403, "PUT", "kv/kvhttp:s/x"),
            (403, "GET", "kv/kvhttp:?recurse"),
            (413, "PUT", "kv/k", "v" * 600_000),
            (413, "PUT", "kv/" + "k" * 70_000),
            (413, "GET", "kv/" + "k" * 5000),
            (413, "PUT", "txn", [op("set", "k")] * 129),
            (500, "PUT", "kv/k?acquire=nobody"),
            (500, "PUT", "session/create", {"TTL": "9s"}),
            (400, "DELETE", "kv/?recurse"),
            (400, "DELETE", "kv/k?recurse=false"),
            (400, "DELETE", "kv/k?recurse&cas=2"),
            *((400, "GET", f"kv/k?{each}") for each in ("index=x", "wait=5", "stale&consistent")),
            *(
                (400, "PUT", f"kv/{each}")
                for each in (
                    *("", "%ff", "k?cas", "k?cas=-1", f"k?flags={1 << 64}", "k?cas=0&release=s"),
                    *("k?ttl=5", "k?dc=other", "k?acquire=", "}?flags=1"),
                )
            ),
            *(
                (400, "PUT", "txn", each)
                for each in (
                    *("", "[" * 9999, {}, [1], [{}], [{"Node": {"Verb": "set"}}]),
                    *([op("frob", "k")], [op("set", "\ud800")], [op("set", "k", Value="?")]),
                    *([op("set", "k", Flags=True)], [op("set", "k"), op("delete-tree", "")]),
                )
            ),
            *(
                (400, "PUT", "session/create", each)
                for each in (
                    *([], {"TTL": 10}, {"TLL": "10s"}, {"Checks": ["web"]}),
                    *({"Behavior": "x"}, {"LockDelay": -1}, {"LockDelay": -0.5}),
                    *('{"LockDelay": 1e999}', '{"LockDelay": NaN}', {"Namespace": "team"}),
                )
            ),
        ):
            reply = await self.a.send(*request)
            self.assertEqual(
                (reply.status, reply.outcome), (status, b"not-done"), str(request)[:99]
            )
        self.assertEqual(await self.contents(), {})


class ClusterTests(SynchronousTestCase):
    async def use(self, proxy):
        name = await proxy.session(LockDelay=0)
        self.assertTrue(await proxy.put(f"a?acquire={name}&flags=2"))
        self.assertEqual(await proxy.entry("a", "Session", "Flags"), (name, 2))
        waiting = proxy.get(f"?recurse&index={(await proxy.get('?recurse')).index}")
        await proxy.send("PUT", f"session/destroy/{name}")
        self.assertNotIn("Session", (await waiting).json[0])

    def test_gateway(self):
        gateways = Gateways(1)
        gateways.run(self.use(Proxy(gateways.client(1))))

    def test_in_memory(self):
        cluster = MemoryCluster(1)
        cluster.found()
        cluster.network.result_of(together([self.use(Proxy(cluster.client(), prefix=b"{h}:"))]))

    def test_bad_prefixes(self):
        for each in ((b"", b""), (b"m:a", b"m:"), (b"{", b"m"), (b"", b"{m}"), (b"p" * 129, b"m")):
            self.assertRaises(ConfigurationError, Layout, *each)
