"""The cluster judges a lock. The holder's own deadline only says when to stop counting on it."""

from kvtwist.client import Put
from kvtwist.errors import LockLost, Unavailable
from tests.client.recipes.case import RecipeCase, simulated


class StaleDeadlineTests(RecipeCase):
    partitions = 1

    async def stall(self, seconds):
        with self.frozen(self.kv):
            await self.sleep(seconds)

    @simulated
    async def test_a_stall_that_the_key_survives(self):
        async with self.kv.lock("l", ttl_seconds=2) as held:
            await self.stall(1.85)
            await self.kv.put("a", "1", held=held)
            await self.sleep(3)
            held.check()
        self.assertEqual(await self.contents(), {"a": "1"})

    @simulated
    async def test_a_stall_just_before_the_end(self):
        async with self.kv.lock("l", ttl_seconds=2):
            await self.stall(1.85)
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_a_reported_loss_is_final_but_refuses_no_write(self):
        lost = []
        for key, on_lost, ask in (
            ("a", lambda: lost.append(1), lambda _: self.assertEqual(lost, [1])),
            ("b", None, lambda held: self.assertRaises(LockLost, held.check)),
            ("c", None, lambda held: self.assertEqual(held.seconds_left, 0)),
        ):
            lock = self.kv.lock(f"{key}-lock", ttl_seconds=2, on_lost=on_lost)
            held = await lock.take()
            await self.stall(1.85)
            await self.sleep(0)
            ask(held)
            await self.kv.put(key, "in time", held=held)
            with self.assertRaisesRegex(LockLost, "lease expired"):
                await lock.give_back()
            with self.assertRaises(LockLost):
                await self.kv.put(key, "given back", held=held)
            self.assertEqual((await self.kv.get(key)).value, b"in time")

    @simulated
    async def test_the_error_names_a_stall(self):
        """It begins between two renewals, or during one."""
        for seconds, least in ((0.1, "3.4"), (2 / 3 - 0.001, "3.9")):
            why = f"lease expired .*: the client did not run for at least {least} s"
            with self.assertRaisesRegex(LockLost, why):
                async with self.kv.lock("l", ttl_seconds=2) as held:
                    await self.sleep(seconds)
                    await self.stall(4)
                    with self.assertRaisesRegex(LockLost, why):
                        await self.kv.put("a", "", held=held)
        with self.assertRaisesRegex(LockLost, "did not run"):
            async with self.kv.lease(ttl_seconds=2) as lease:
                await self.kv.put("b", "", lease=lease)
                await self.stall(4)

    @simulated
    async def test_the_error_names_an_absent_cluster(self):
        """An earlier stall is not to blame. Without an answer, the end of the block must raise."""
        with self.assertRaisesRegex(LockLost, "lease expired .*: the cluster did not answer"):
            async with self.kv.lock("l", ttl_seconds=2):
                await self.stall(1.5)
                await self.sleep(1)
                self.enterContext(self.cut_off(self.kv))
                await self.sleep(2)

    @simulated
    async def test_a_forked_child(self):
        """Its timers stand still, and another client plays the parent."""
        held = await self.kv.lock("l", ttl_seconds=2).take()
        self.kv._kv.links.forked()
        self.kv._kv.reactor.freeze()
        token = held.token
        await self.other.touch("l", 60, version=token)
        await self.sleep(3)
        with self.assertRaisesRegex(Unavailable, "belongs to the parent process"):
            held.check()
        await self.other.transaction(Put("a", ""), held=held)
        await self.other.delete("l")
        with self.assertRaisesRegex(LockLost, "deleted"):
            await self.other.put("a", "", held=held)

    @simulated
    async def test_given_back_inside_the_block(self):
        async with self.kv.lock("l") as held:
            await held.give_back()
            with self.assertRaisesRegex(LockLost, "given back"):
                await self.kv.put("a", "", held=held)
