"""Recipes refuse the names whose keys the nodes could evict."""

from tests.recipes.case import RecipeCase, simulated

RECIPES = {
    "lock": lambda kv, name: kv.lock(name),
    "semaphore": lambda kv, name: kv.semaphore(name, 2),
    "election": lambda kv, name: kv.election(name),
    "registration": lambda kv, name: kv.register(name, "here"),
    "queue": lambda kv, name: kv.queue(name),
}
REFUSED = [
    ("", "kvtwist-evictable:a"),
    ("kvtwist-evictable:", "a"),
    ("kvtwist-evict", b"able:a"),
    ("", "kvtwist-evictable"),  # its helper keys continue with a colon
]
ALLOWED = [("a:", "kvtwist-evictable:a"), ("", "kvtwist-evictables:a"), ("kvtwist-evict", "a")]


class EvictableNameTests(RecipeCase):
    def test_names(self):
        for what, make in RECIPES.items():
            for prefix, name in REFUSED:
                error = self.assertRaises(ValueError, make, self.kv.with_prefix(prefix), name)
                self.assertRegex(str(error), f"the {what} .*kvtwist-evictable.* evict")
            for prefix, name in ALLOWED:
                make(self.kv.with_prefix(prefix), name)

    @simulated
    async def test_a_leased_key(self):
        async with self.kv.lease() as lease:
            for prefix, name in REFUSED:
                kv = self.kv.with_prefix(prefix)
                self.assertRaises(ValueError, kv.put, name, "", lease=lease)
                self.assertRaises(ValueError, kv.put_json, name, 1, lease=lease)
                self.assertRaises(ValueError, kv.compare_and_set, name, "", 0, lease=lease)
                self.assertRaises(ValueError, kv.put_many, {"b": "", name: ""}, lease=lease)
            self.assertEqual(await self.contents(), {})
            for prefix, name in ALLOWED:
                await self.kv.with_prefix(prefix).put_many({name: ""}, lease=lease)
            self.assertEqual(len(await self.contents()), len(ALLOWED))

    @simulated
    async def test_a_lock_fences_an_evictable_key_which_is_no_helper_key(self):
        async with self.kv.lock("a") as held:
            await self.kv.put("kvtwist-evictable:a", "", held=held)
        self.assertEqual(await self.kv.count("", helper_keys=False), 1)
