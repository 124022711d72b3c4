"""Leases and registrations."""

from twisted.internet.defer import gatherResults

from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import (
    LockLost,
    LockTaken,
    Unavailable,
)
from tests.client.recipes.case import RecipeCase, simulated
from tests.node.test_restore import RestoreCase


class LeaseTests(RecipeCase):
    @simulated
    async def test_keys_end_with_the_block(self):
        """Except those that somebody has overwritten."""
        async with self.kv.with_prefix("elsewhere/").lease(ttl_seconds=1) as lease:
            version = await self.kv.put("a", "1", lease=lease)
            await self.kv.compare_and_set("a", "2", version, lease=lease)
            self.assertIsNone(await self.kv.add("a", "3", lease=lease))
            await self.kv.with_prefix("p/").put_json("b", 4, lease=lease)
            await self.kv.put_many({"c": "5", "d": "6"}, lease=lease)
            await self.other.put("d", "mine")
            await self.sleep(5)
            self.assertEqual(await self.contents(), {"a": "2", "p/b": "4", "c": "5", "d": "mine"})
        self.assertEqual(await self.contents(), {"d": "mine"})
        with self.assertRaises(LockLost):
            await self.kv.put("late", "", lease=lease)

    @simulated
    async def test_a_thousand_keys_end_with_the_process(self):
        lease = await self.kv.lease().take()
        await self.kv.put_many({f"k{each}": "" for each in range(1000)}, lease=lease)
        await self.sleep(12)
        self.assertEqual(await self.other.count(), 1000)
        self.kill(self.kv)
        await self.sleep(10)
        self.assertEqual(await self.other.count(), 0)

    @simulated
    async def test_a_write_whose_answer_takes_longer_than_the_lease(self):
        lost = []
        lease = await self.kv.lease(ttl_seconds=1, on_lost=lambda: lost.append(1)).take()
        await self.kv.get("a")
        writing = self.kv.put("a", "", lease=lease)
        with self.frozen(self.kv):
            await self.sleep(2)
        await writing
        self.assertEqual(lost, [1])
        self.assertRaises(LockLost, lease.check)

    @simulated
    async def test_lost(self):
        lost = []
        with self.assertRaisesRegex(LockLost, "could not be renewed"):
            async with self.kv.lease(ttl_seconds=2, on_lost=lambda: lost.append(1)) as lease:
                await self.kv.put_many({"a": "", "b": ""}, lease=lease)
                with self.cut_off(self.kv):
                    await self.sleep(1.85)
                    self.assertEqual((lost, await self.other.count()), ([1], 2))
                await self.sleep(4)
                self.assertEqual(await self.contents(), {})

    @simulated
    async def test_a_write_outlasts_the_block(self):
        async with self.kv.lease() as lease:
            writing = self.kv.put("a", "", lease=lease)
        await writing
        await self.sleep(0.1)
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_renewals_go_ahead(self):
        version = await self.kv.put("{a}", "", ttl_seconds=10)
        writes = [self.kv.put(f"{{a}}{each}", "") for each in range(600)]
        await self.kv.touch("{a}", 10, version=version)
        self.assertLess(sum(each.called for each in writes), 200)
        await gatherResults(writes)

    @simulated
    async def test_renewals_go_ahead_in_the_session(self):
        version = await self.kv.put("{a}", "", ttl_seconds=10)
        (session,) = [
            each.session for each in self.kv._kv.runner.sessions.by_partition if each.session
        ]
        await session.reserve_seqs(ANSWERS_MAX)  # as a large `put_many` does
        self.assertTrue(await self.kv.touch("{a}", 10, version=version))


class RegistrationTests(RecipeCase):
    @simulated
    async def test_comes_back(self):
        async with self.kv.register("web/1", "here", ttl_seconds=2) as registration:
            for fault in (self.frozen, self.cut_off):
                with fault(self.kv):
                    await self.sleep(12)
                    self.assertEqual(
                        (await self.contents(), registration.is_registered), ({}, False)
                    )
                await self.sleep(7)
                self.assertEqual(
                    (await self.contents(), registration.error), ({"web/1": "here"}, None)
                )
            await self.other.delete("web/1")
            await self.sleep(1)
            self.assertEqual(await self.contents(), {"web/1": "here"})
        await self.sleep(1)
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_no_fight(self):
        async with self.kv.register("web/1", "first", ttl_seconds=1):
            with self.assertRaisesRegex(LockTaken, "'web/1' is registered already"):
                await self.other.register("web/1", "second", wait_seconds=3).take()
            with self.frozen(self.kv):
                await self.other.register("web/1", "second").take()
            adds = self.calls("add")
            await self.sleep(20)
            self.assertEqual(len(adds), 1)
        self.assertEqual(await self.contents(), {"web/1": "second"})
        await self.kv.put("data", "")
        with self.assertRaisesRegex(LockTaken, "no TTL"):
            await self.kv.register("data", "").take()


class RestoreTests(RestoreCase):
    def test_a_restored_cluster(self):
        """A registration moves to it. A waiter cannot, and says so."""
        self.result(self.begin_backup())
        client, network = self.cluster.client(), self.cluster.network
        registering = client.with_prefix("web/").register("1", "here")
        self.result(registering.take())
        waiting = client.wait("never", 0)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.run(15)
        self.assertNoResult(waiting)
        restored = self.new_cluster([self.file] * 3)
        restored.network = network
        restored.found()
        restored.run(15)
        reader = restored.client()
        self.assertEqual(self.result(reader.get("web/1")).value, b"here")
        self.failureResultOf(waiting, Unavailable)
        self.result(registering.give_back())
        self.assertIsNone(self.result(reader.get("web/1")))
