"""Recipes warn of the names whose keys the nodes could evict."""

from kvtwist.recipes import arguments
from tests.recipes.case import RecipeCase, simulated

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
    def warnings(self):
        """Return the list that gets the warnings from now on, as in a new process."""
        lines = []
        self.patch(arguments, "_warned", set())
        self.kv._kv.links.log.announce = lambda *words: lines.append(" ".join(words))
        return lines

    def test_names(self):
        for what, make in RECIPES.items():
            for prefix, name in EVICTABLE:
                lines = self.warnings()
                for _ in range(2):
                    make(self.kv.with_prefix(prefix), name)
                (line,) = lines
                self.assertRegex(line, f"the {what} .*kvtwist-evictable.* can vanish")
            lines = self.warnings()
            for prefix, name in SAFE:
                make(self.kv.with_prefix(prefix), name)
            self.assertEqual(lines, [])

    @simulated
    async def test_a_leased_key(self):
        async with self.kv.lease() as lease:
            for prefix, name in EVICTABLE + SAFE:
                kv = self.kv.with_prefix(prefix)
                for write, what in ((kv.put, (name, "")), (kv.put_many, ({"b": "", name: ""},))):
                    lines = self.warnings()
                    await write(*what, lease=lease)
                    self.assertEqual(len(lines), (prefix, name) in EVICTABLE)
                self.assertIsNotNone(await kv.get(name))

    @simulated
    async def test_such_names_work(self):
        lines, kv = self.warnings(), self.kv.with_prefix("kvtwist-evictable:")
        async with kv.lock("a") as held, kv.semaphore("b", 1):
            await kv.queue("c").put("job", held=held)
        async with kv.queue("c").take() as job:
            self.assertEqual(job.value, b"job")
        self.assertEqual(len(lines), 3)

    @simulated
    async def test_a_lock_fences_an_evictable_key_which_is_no_helper_key(self):
        async with self.kv.lock("a") as held:
            await self.kv.put("kvtwist-evictable:a", "", held=held)
        self.assertEqual(await self.kv.count("", helper_keys=False), 1)
