"""A client with a prefix, and the start and timeout of a watch."""

from kvtwist.client import Condition, Get, Put
from kvtwist.errors import ConditionsFailed
from tests.client.recipes.case import RecipeCase, simulated


class PrefixTests(RecipeCase):
    @simulated
    async def test_every_method(self):
        kv = self.kv.with_prefix("p").with_timeout(3).with_prefix("/")
        await self.kv.put_many({"a": "outside", "z": "outside"})
        watch, mirror = await kv.watch(), await kv.mirror()
        version = await kv.put("a", "1")
        self.assertEqual(await anext(watch), ("put", b"a", b"1", version))
        self.assertEqual(await kv.wait("a", 0), await kv.get("a"))
        await kv.compare_and_set("a", "2", version)
        await kv.increment("a")
        self.assertRegex(repr(kv), r"^<kvtwist.client.Client peers='[\d.:]+' prefix=b'.+'>$")
        await kv.update_json("a", lambda number: number + 1)
        await kv.update_many(["a", "b"], lambda found: {"b": found["a"].value})
        await kv.put_many(dict.fromkeys(("c", "d", "e1"), ""))
        self.assertTrue(await kv.touch("c", 60) and await kv.delete("c"))
        self.assertEqual(
            (await kv.delete_many(["d"]), await kv.delete_prefix("e")), ({"d": True}, 1)
        )
        async with kv.lock("l") as held:
            await self.kv.increment("p/b", held=held)
            with self.assertRaisesRegex(ConditionsFailed, ": 'b' is at") as caught:
                await kv.transaction(Put("a", ""), when=[Condition("b", 0)], held=held)
        self.assertEqual(caught.exception.failures[0].key, b"b")
        self.assertEqual([each.key async for each in kv.scan(start="b", end="c")], [b"b"])
        self.assertEqual((await kv.get_available(["b"]))[b"b"], (await kv.batch(Get("b")))[0])
        self.assertEqual((await kv.count(), mirror.copy()), (2, {b"a": b"4", b"b": b"5"}))
        self.assertEqual(
            await self.contents(), {"a": "outside", "p/a": "4", "p/b": "5", "z": "outside"}
        )

    @simulated
    async def test_a_watch_goes_on_after_its_timeout(self):
        async with self.kv.with_prefix("p/").watch("a", timeout_seconds=40) as watch:
            began = self.now
            with self.assertRaisesRegex(TimeoutError, "of 'a'"):
                await anext(watch)
            self.assertAlmostEqual(self.now - began, 40, 1)
            await self.kv.put("p/a", "")
            self.assertEqual((await anext(watch)).key, b"a")
        self.assertIsNone(await anext(watch, None))
