"""Calls go down: nothing beneath `Client` calls its public methods."""

import inspect
import sys

from kvtwist.client import Client, Condition, Put
from kvtwist.errors import ConditionsFailed
from tests.client.recipes.case import RecipeCase, simulated


class LayerTests(RecipeCase):
    @simulated
    async def test_no_recipe_calls_the_client(self):
        def noting(method):
            def call(*arguments, **keywords):
                callers.add(sys._getframe(1).f_globals["__name__"])
                return method(*arguments, **keywords)

            return call

        callers, kv = set(), self.kv.with_prefix("app:")
        for name, method in inspect.getmembers(Client, inspect.isfunction):
            if not name.startswith("_"):
                self.patch(Client, name, noting(method))
        jobs = kv.queue("jobs")
        for snapshot in (False, True):
            await kv.mirror("k", snapshot=snapshot)
        async with (
            kv.lock("lock") as held,
            kv.lease() as lease,
            kv.semaphore("permits", 2),
            kv.register("here", ""),
            kv.election("leader").lead() as leader,
        ):
            await kv.put("k", "v", held=held, lease=lease)
            await kv.put_many({"k2": ""}, lease=lease)
            await kv.update("k3", lambda _: "v", held=leader)
            await leader.set_value("me")
            await kv.transaction(jobs.enqueue("a"), held=held)
            await held.batch([jobs.enqueue("b")], ())
            await self.sleep(5)
        self.assertEqual((await kv.queues())[0].waiting, 2)
        await jobs.work(lambda job: job.done(Put("k", job.value)), until_empty=True)
        await kv.delete_prefix("k")
        self.assertEqual(callers, {__name__})

    @simulated
    async def test_a_views_key_is_not_taken_for_the_lock_of_the_same_name(self):
        async with self.kv.lock("k") as held:
            with self.assertRaises(ConditionsFailed):
                await self.kv.with_prefix("app:").batch(when=[Condition("k", 9)], held=held)
