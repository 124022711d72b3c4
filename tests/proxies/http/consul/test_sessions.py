"""Sessions and their locks."""

from functools import partial

from kvtwist.proxies.http.consul.writes import Writes
from tests.client.recipes.case import simulated, together
from tests.proxies.http.consul.case import ProxyCase, op


class SessionTests(ProxyCase):
    def destroy(self, name):
        return self.b.send("PUT", f"session/destroy/{name}")

    @simulated
    async def test_twice_the_ttl_and_then_the_lock_delay(self):
        mine, theirs = await self.a.session(ttl="10s", lockdelay="5s"), await self.b.session()
        await self.a.put(f"k?acquire={mine}", "v")
        await self.sleep(5)
        await self.a.send("PUT", f"session/renew/{mine}")
        self.kill(self.kv)
        waiting = self.b.get(f"k?index={(await self.b.get('k')).index}")
        await self.sleep(19.9)
        self.assertNoResult(waiting)
        await self.sleep(1.2)
        self.assertNotIn("Session", self.successResultOf(waiting).json[0])
        self.assertEqual((await self.b.send("PUT", f"session/renew/{mine}")).status, 404)
        await self.sleep(3.7)
        self.assertIs(await self.b.put(f"k?acquire={theirs}"), False)
        await self.sleep(0.5)
        self.assertTrue(await self.b.put(f"k?acquire={theirs}"))
        self.assertEqual(await self.b.entry("k", "LockIndex"), (2,))

    @simulated
    async def test_no_read_shows_a_dead_holder(self):
        for query in ("", "keys", "recurse", "recurse&stale"):
            for behavior, left in (("delete", {}), ("release", {"x": "v"})):
                name = await self.a.session(Behavior=behavior, LockDelay=0)
                await self.a.put(f"x?acquire={name}", "v")
                await self.destroy(name)
                reply = await self.a.get(f"x?{query}")
                self.assertNotIn(b"Session", reply.body)
                self.assertEqual(
                    (reply.status == 200, await self.contents("x")), (bool(left), left)
                )

    @simulated
    async def test_a_plain_put_keeps_the_lock(self):
        name = await self.a.session()
        await self.a.put(f"k?acquire={name}&flags=1")
        await self.b.put("k")
        self.assertEqual(await self.a.entry("k", "Session", "Flags"), (name, 0))

    @simulated
    async def test_one_of_many_acquires(self):
        proxies = [self.a, self.b] * 128
        names = await together(each.session() for each in proxies)
        won = await together(p.put(f"k?acquire={n}") for p, n in zip(proxies, names, strict=True))
        self.assertEqual(won.count(False), 255)
        self.assertEqual(await self.a.entry("k", "Session"), (names[won.index(True)],))

    @simulated
    async def test_the_session_ends_before_the_commit(self):
        name = await self.a.session()
        self.before_next(Writes, "_commit", lambda: self.destroy(name))
        reply = await self.a.send("PUT", f"kv/k?acquire={name}")
        self.assertRegex(reply.body, b"^invalid session")

    @simulated
    async def test_a_lock_delay_begins_before_the_commit(self):
        async def come_and_go():
            await self.b.put(f"k?acquire={theirs}")
            await self.destroy(theirs)
            await self.b.get("k")

        mine, theirs = await self.a.session(), await self.b.session(Behavior="delete")
        self.before_next(Writes, "_commit", come_and_go)
        self.assertIs(await self.a.put(f"k?acquire={mine}"), False)

    @simulated
    async def test_the_sweep_leaves_nothing_behind(self):
        self.a.api.start()
        await self.a.put(f"k?acquire={await self.a.session(TTL='10s', Behavior='delete')}")
        await together(self.a.put(f"{key}?flags=1") for key in ("void", "kept"))
        await self.kv.delete("void")
        await self.sleep(61)
        self.a.api.stop()
        self.assertEqual([*await self.contents()], ["kept", "kvhttp:m/kept{kept}"])

    @simulated
    async def test_a_fence_ends_with_its_session(self):
        for verb in ("check-session", "check-index", "delete-cas"):
            name = await self.a.session()
            await self.a.put(f"{verb}?acquire={name}")
            fence = op(verb, verb, Index=(await self.a.get(verb)).index, Session=name)
            self.before_next(
                Writes, "_commit", partial(self.b.send, "PUT", f"session/destroy/{name}")
            )
            self.assertEqual((await self.a.txn(fence, op("set", "data"))).status, 409, verb)
            self.assertEqual((await self.a.send("GET", f"session/info/{name}")).json, [])

    @simulated
    async def test_an_empty_node_lists_all_sessions(self):
        ids = {await self.a.session(Node=each) for each in "xy"}
        listed = (await self.b.send("GET", "session/node/")).json
        self.assertEqual({each["ID"] for each in listed}, ids)
