"""Each call on a prefix can leave out the keys of recipes."""

from tests.client.recipes.case import RecipeCase, simulated


class HelperKeyTests(RecipeCase):
    @simulated
    async def test_a_queue_named_as_the_prefix(self):
        kv, jobs = self.kv, self.kv.queue("orders")
        await jobs.put("scanned")
        own, whole = await kv.mirror("orders:", helper_keys=False), await kv.mirror("orders:")
        async with kv.watch("orders:", helper_keys=False, timeout_seconds=1) as watch:
            await jobs.put("watched")
            await kv.put("orders:1", "paid")
            self.assertEqual((await anext(watch)).key, b"orders:1")
            with self.assertRaises(TimeoutError):
                await anext(watch)
        self.assertEqual(own.copy(), {b"orders:1": b"paid"})
        self.assertEqual(len(whole), await kv.count("orders:"))
        self.assertEqual(await kv.delete_prefix("orders:", helper_keys=False), 1)
        self.assertEqual(await jobs.count(), 2)
        await kv.delete_prefix("orders:", helper_keys=True)
        self.assertEqual(await jobs.count(), 0)
