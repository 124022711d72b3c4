"""Recipes refuse the names whose keys the nodes could evict."""

from tests.client.recipes.case import RecipeCase, simulated

RECIPES = {
    "lock": lambda kv, name: kv.lock(name),
    "semaphore": lambda kv, name: kv.semaphore(name, 2),
    "election": lambda kv, name: kv.election(name),
    "registration": lambda kv, name: kv.register(name, "here"),
    "queue": lambda kv, name: kv.queue(name),
}
EVICTABLE = [
    ("", "kvtwist-evictable:a"),
    ("kvtwist-evictable:", "a"),
    ("kvtwist-evict", b"able:a"),
    ("", "kvtwist-evictable"),  # its helper keys continue with a colon
]
SAFE = [("a:", "kvtwist-evictable:a"), ("", "kvtwist-evictables:a"), ("kvtwist-evict", "a")]


class EvictableNameTests(RecipeCase):
    def test_names(self):
        for what, make in RECIPES.items():
            for prefix, name in EVICTABLE:
                with self.assertRaisesRegex(ValueError, f"the {what} .* could be evicted"):
                    make(self.kv.with_prefix(prefix), name)
            for prefix, name in SAFE:
                make(self.kv.with_prefix(prefix), name)

    @simulated
    async def test_a_leased_key(self):
        async with self.kv.lease() as lease:
            for prefix, name in EVICTABLE:
                kv = self.kv.with_prefix(prefix)
                for write, what in ((kv.put, (name, "")), (kv.put_many, ({"b": "", name: ""},))):
                    with self.assertRaisesRegex(ValueError, "could be evicted"):
                        await write(*what, lease=lease)
            self.assertEqual(await self.kv.count(""), 0)
            for prefix, name in SAFE:
                await self.kv.with_prefix(prefix).put(name, "", lease=lease)

    @simulated
    async def test_a_lock_fences_an_evictable_key_which_is_no_helper_key(self):
        async with self.kv.lock("a") as held:
            await self.kv.put("kvtwist-evictable:a", "", held=held)
        self.assertEqual(await self.kv.count("", helper_keys=False), 1)
