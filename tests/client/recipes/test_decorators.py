"""Recipes as decorators, and locks that are given back early, in blocking and asyncio programs."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from kvtwist import aio, blocking
from tests.client.test_forms import NodeCase


def exclusive(kv):
    return kv.lock("l"), kv.semaphore("s", 1), kv.election("e").lead(), kv.register("r", "")


class BlockingTests(NodeCase):
    def setUp(self):
        super().setUp()
        self.kv = self.enterContext(blocking.Client(self.node.peers))

    def test_each_call_takes_it(self):
        kv = self.kv

        def alone(number):
            return kv.increment("inside").number, kv.delete("inside"), number

        for decorate in exclusive(kv):
            with ThreadPoolExecutor(3) as pool:
                results = [*pool.map(decorate(alone), range(3))]
            self.assertEqual(results, [(1, True, number) for number in range(3)])
        leased = kv.lease()(alone)
        self.assertEqual((leased(1)[2], leased(2)[2], leased.__name__), (1, 2, "alone"))

    def test_a_function_that_runs_later(self):
        self.assertRaises(TypeError, self.kv.lock("l"), asyncio.sleep)
        self.assertRaises(TypeError, self.kv.lock("l"), lambda: (yield))

    def test_give_back(self):
        for block in exclusive(self.kv)[:3]:
            with block as held:
                self.assertEqual((held.give_back(), self.kv.count()), (None, 0))


class AioTests(NodeCase):
    def test_each_call_takes_it(self):
        """The functions are decorated before there is an event loop."""
        kv = aio.Client(self.node.peers)

        async def alone(number):
            return (await kv.increment("inside")).number, await kv.delete("inside"), number

        functions, leased = [each(alone) for each in exclusive(kv)], kv.lease()(alone)

        async def test():
            async with kv:
                for function in functions:
                    results = await asyncio.gather(*map(function, range(3)))
                    self.assertEqual(results, [(1, True, number) for number in range(3)])
                self.assertEqual(((await leased(1))[2], (await leased(2))[2]), (1, 2))

        asyncio.run(test())

    def test_a_function_that_is_not_async(self):
        async def test():
            async with aio.Client(self.node.peers) as kv:
                await kv.lock("l")(list)()

        self.assertRaisesRegex(TypeError, "async def", asyncio.run, test())

    def test_give_back_and_a_second_block(self):
        async def test():
            async with aio.Client(self.node.peers) as kv:
                for block in exclusive(kv)[:3]:
                    async with block as held:
                        await held.give_back()
                        self.assertEqual(await kv.count(), 0)
                    with self.assertRaisesRegex(RuntimeError, "again"):
                        await block.__aenter__()

        asyncio.run(test())
