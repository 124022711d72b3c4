"""Calls and recipes while their cluster is down, or while their process is frozen."""

from functools import partial

from twisted.internet.defer import DeferredList

from kvtwist.client import Put
from kvtwist.errors import KvtwistError, LockLost, Unavailable
from tests.client.recipes.case import RecipeCase, simulated


class OutageTests(RecipeCase):
    def outage(self, seconds):
        self.cluster.crash(1)
        self.sleep(seconds).addCallback(lambda _: self.cluster.start_node(1))

    def recipes(self):
        kv = self.kv
        return partial(kv.lock, "cron"), partial(kv.semaphore, "pool", 2), kv.queue("q").take

    @simulated
    async def test_every_call_ends_within_its_timeout(self):
        await self.kv.get("k")
        self.enterContext(self.cut_off(self.kv))
        for kv, seconds in ((self.kv, 5), *((self.kv.with_timeout(at), at) for at in (2, 0))):
            began, jobs = self.now, kv.queue("q")
            calls = [
                *(kv.get("k"), kv.put("k", "v"), kv.delete("k"), kv.touch("k", 9)),
                *(kv.add("k", "v"), kv.increment("k"), kv.count(), kv.get_many(["a", "b"])),
                *(kv.batch(Put("k", "v")), kv.transaction(Put("a", ""), Put("b", ""))),
                *(kv.update("k", lambda _: "v"), kv.update_many(["a", "b"], lambda _: {})),
                *(jobs.put("a"), jobs.put("a", delay_seconds=9), jobs.count()),
            ]
            for _, end in await DeferredList(calls, consumeErrors=True):
                self.assertIsInstance(end.value, KvtwistError)
            self.assertLessEqual(self.now - began, seconds + 0.2)

    @simulated
    async def test_a_recipe_waits_through_an_outage(self):
        await self.kv.queue("q").put("a")
        for recipe in self.recipes():
            began = self.now
            self.outage(20)
            async with recipe():
                self.assertTrue(20 < self.now - began < 35, self.now - began)

    @simulated
    async def test_an_outage_outlasts_the_wait_of_a_recipe(self):
        await self.kv.get("k")
        self.cluster.crash(1)
        await self.sleep(1)
        for recipe in self.recipes():
            began = self.now
            with self.assertRaises(Unavailable):
                await recipe(wait_seconds=8).take()
            self.assertTrue(7.9 < self.now - began < 18.5, self.now - began)

    @simulated
    async def test_a_lock_that_nobody_has_asked_about_survives(self):
        async with self.kv.lock("cron") as held:
            self.outage(20)
            await self.sleep(30)
            await self.kv.put("k", "v", held=held)
        self.assertEqual(await self.contents(), {"k": "v"})

    @simulated
    async def test_a_lock_with_a_listener_is_lost(self):
        losses = []
        with self.assertRaises(LockLost):
            async with self.kv.lock("cron", on_lost=lambda: losses.append("lost")):
                self.outage(20)
                await self.sleep(30)
        self.assertEqual(losses, ["lost"])

    @simulated
    async def test_after_a_freeze_a_lock_is_lost_but_writes_and_mirrors_go_on(self):
        mirror, held = await self.kv.mirror("state"), await self.kv.lock("cron").take()
        await self.kv.increment("n")
        await self.sleep(0)
        with self.frozen(self.kv):
            async with self.other.lock("cron") as later:
                await self.other.put("state", "new", held=later)
        self.assertEqual((await self.kv.increment("n")).number, 2)
        with self.assertRaises(LockLost):
            await self.kv.put("state", "stale", held=held)
        await self.sleep(2)
        self.assertEqual(mirror.copy(), {b"state": b"new"})
