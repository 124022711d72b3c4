"""Elections, semaphores, and what all holders share."""

from twisted.internet.defer import CancelledError, DeferredList, gatherResults

from kvtwist.client import Delete, Increment, Put, Touch
from kvtwist.errors import (
    LockLost,
    LockTaken,
    OutcomeUnknown,
    Refused,
    Unavailable,
)
from tests.client.recipes.case import RecipeCase, simulated, together


class ElectionTests(RecipeCase):
    @simulated
    async def test_succession(self):
        election, lost = self.other.election("boss"), []
        values = election.observe()
        self.assertIsNone(await anext(values))
        first = await self.kv.election("boss").lead("a", on_lost=lambda: lost.append(1)).take()
        token = first.token
        self.assertEqual(await anext(values, None), b"a")
        await first.set_value("b")
        await self.sleep(20)
        self.assertEqual((await anext(values), first.token), (b"b", token))
        with self.cut_off(self.kv):
            second = await election.lead("c").take()
            self.assertEqual((lost, await election.leader()), ([1], b"c"))
        self.assertGreater(second.token, token)
        with self.assertRaises(LockLost):
            await first.set_value("d")

    @simulated
    async def test_set_value_under_fenced_writes_and_renewals(self):
        async def write(key):
            for _ in range(10):
                await self.kv.increment(key, held=leader)

        async with self.kv.election("{e}").lead(ttl_seconds=1) as leader:
            writing, end = together(map(write, ("{e}n", "a", "b", "c"))), self.now + 1.5
            while self.now < end:
                await leader.set_value("new")
            self.successResultOf(writing)
            last = leader.set_value("last")
        await last
        self.assertEqual(await self.contents(), dict.fromkeys(("{e}n", "a", "b", "c"), "10"))

    @simulated
    async def test_overtaken_writes_go_on_together(self):
        async with self.kv.election("{e}").lead() as leader:
            began, setting = self.now, leader.set_value("new")
            await gatherResults(
                [setting, *(self.kv.put("{e}n", "", held=leader) for _ in range(99))]
            )
            self.assertLess(self.now - began, 0.1)

    @simulated
    async def test_slow_turns_keep_their_order(self):
        """Each waits for the other 19, and at most two that came during the same turn."""

        async def lead(client):
            for _ in range(3):
                before = len(waited)
                async with client.election("e").lead():
                    waited.append(len(waited) - before)
                    await self.sleep(0.2)

        waited = []
        await together(lead(self.new_client()) for _ in range(20))
        self.assertLessEqual(max(waited), 21)

    @simulated
    async def test_a_renewal_needs_no_second_session(self):
        """Opening it would halve the latency that a lease can bear."""
        async with self.kv.election("e").lead(ttl_seconds=1):
            await self.sleep(2)
        self.assertFalse(
            any(each.session for each in self.kv._kv.runner._renewal_sessions.by_partition)
        )

    @simulated
    async def test_a_turn_does_not_wake_all_candidates(self):
        async def lead(client):
            async with client.election("e").lead():
                await self.sleep(0.01)

        waits = self.calls("wait")
        await together(lead(self.new_client()) for _ in range(100))
        self.assertLess(len(waits), 100 * 30)

    @simulated
    async def test_nor_does_a_slow_turn(self):
        async def lead(client):
            async with client.election("e").lead():
                await self.sleep(0.11)

        waits = self.calls("wait")
        await together(lead(self.new_client()) for _ in range(100))
        self.assertLess(len(waits), 100 * 100)

    @simulated
    async def test_set_value_without_an_answer(self):
        async with self.kv.election("boss").lead("a", ttl_seconds=30) as leader:
            with self.cut_off(self.kv, one_way=True), self.assertRaises(OutcomeUnknown):
                await leader.set_value("b")
            await self.sleep(60)
            await self.kv.put("x", "", held=leader)
            self.assertEqual(await self.contents(), {"boss": "b", "x": ""})


class SemaphoreTests(RecipeCase):
    @simulated
    async def test_limit_and_fairness(self):
        holders, most, waits, end = set(), set(), [], self.now + 4

        async def work(client):
            while (began := self.now) < end:
                async with client.semaphore("s", 3):
                    holders.add(client)
                    most.add(len(holders))
                    waits.append(self.now - began)
                    await self.sleep(0.1)
                    holders.remove(client)

        await together(work(self.new_client()) for _ in range(8))
        self.assertEqual((max(most), await self.contents()), (3, {}))
        self.assertLess(max(waits), 1)

    @simulated
    async def test_without_waiting(self):
        """Contenders are no reason to fail while permits are free."""
        taking = [self.kv.semaphore("s", 8, wait_seconds=0).take() for _ in range(9)]
        results = await DeferredList(taking, consumeErrors=True)
        self.assertEqual([each.type for is_held, each in results if not is_held], [LockTaken])
        self.kill(self.kv)
        await self.other.semaphore("s", 8, wait_seconds=11).take()

    @simulated
    async def test_different_limits(self):
        taking = [self.kv.semaphore("s", limit).take() for limit in (1, 2)]
        results = await DeferredList(taking, consumeErrors=True)
        self.assertEqual({each.type for is_held, each in results if not is_held}, {Refused})


class HolderTests(RecipeCase):
    def acquisitions(self, kv, **options):
        return [
            kv.lock("l", **options),
            kv.election("e").lead(**options),
            kv.semaphore("s", 1, **options),
            kv.register("r", "", **options),
            kv.queue("q").take(**options),
        ]

    @simulated
    async def test_waits_outlast_an_outage(self):
        await self.kv.queue("q").put("job")
        with self.cut_off(self.kv):
            waiting = [each.take() for each in self.acquisitions(self.kv)]
            limited = [each.take() for each in self.acquisitions(self.kv, wait_seconds=20)]
            await self.sleep(19)
            self.assertFalse(any(each.called for each in waiting + limited))
            await self.sleep(7)
            for each in limited:
                self.failureResultOf(each, Unavailable)
        await gatherResults(waiting)

    @simulated
    async def test_an_outage_is_not_blamed_on_the_holder(self):
        await self.other.lock("l").take()
        waiting = self.kv.lock("l", wait_seconds=20).take()
        await self.sleep(1)
        with self.cut_off(self.kv), self.assertRaises(Unavailable):
            await waiting

    @simulated
    async def test_a_cluster_that_was_never_reached(self):
        with self.cut_off(self.kv):
            limited = self.kv.lock("l", wait_seconds=60).take()
            with self.assertRaises(Unavailable):
                await self.kv.lock("l").take()
            await self.sleep(10)
        await limited

    @simulated
    async def test_close_ends_waits(self):
        await self.kv.queue("q").put("job")
        await gatherResults([each.take() for each in self.acquisitions(self.other)])
        waiting = [each.take() for each in self.acquisitions(self.kv)]
        await self.sleep(1)
        await self.kv.close()
        await self.sleep(0.1)
        for each in waiting:
            self.failureResultOf(each, Unavailable)

    @simulated
    async def test_cancelled_at_any_moment(self):
        """Nothing stays taken."""
        for step in range(25):
            kv = self.kv.with_prefix(f"{step}/")
            await kv.queue("q").put("job")
            wanted = self.acquisitions(kv)
            taking = [each.take() for each in wanted]
            await self.sleep(step * 0.0005)
            for each in taking:
                each.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            await gatherResults([each.give_back() for each in wanted])
            await self.sleep(0.1)
            expiring = [each.key async for each in kv.scan() if each.ttl_seconds]
            self.assertEqual([key for key in expiring if b":due:" not in key], [])

    @simulated
    async def test_no_write_of_the_holder_clears_the_ttl(self):
        kv = self.kv.with_prefix("p/")
        async with self.kv.lock("p/l") as held:
            writes = [kv.put_many({"l": ""}), kv.update("l", str, held=held), kv.update("l", str)]
            for fence in (held, None):
                writes += [
                    kv.put("l", "", held=fence),
                    kv.put_json("l", 1, keep_ttl=True, held=fence),
                    kv.increment("l", held=fence),
                    kv.touch("l", None, held=fence),
                    kv.compare_and_set("l", "", held.token, held=fence),
                    kv.batch(Delete("l"), Increment("l"), held=fence),
                    kv.transaction(Put("x", ""), Touch("l", None), held=fence),
                ]
            for each in (*writes, self.other.put("p/l", "", held=held)):
                with self.assertRaisesRegex(Refused, "set_value"):
                    await each
        await kv.put("l", "data")
        with self.assertRaisesRegex(LockTaken, "no TTL"):
            await kv.lock("l", wait_seconds=0).take()

    def test_arguments(self):
        kv, lease = self.kv, self.result(self.kv.lease().take())
        for kind, call in (
            (ValueError, lambda: kv.lease(ttl_seconds=0.5)),
            (TypeError, lambda: kv.lease(on_lost=lambda error: None)),
            (TypeError, lambda: kv.put("a", "", lease=kv.lease())),
            (ValueError, lambda: kv.put("a", "", lease=lease, ttl_seconds=1)),
            (ValueError, lambda: self.other.put("a", "", lease=lease)),
            (TypeError, lambda: kv.register("a", 80)),
            (TypeError, lambda: kv.election("a").lead(wait_seconds="1")),
            (ValueError, lambda: kv.semaphore("s", 0)),
            (TypeError, lambda: kv.semaphore("s", 2.5)),
            (ValueError, lambda: kv.queue("")),
            (ValueError, lambda: kv.queue("q", attempts_max=0)),
            (TypeError, lambda: kv.queue("q").put({})),
            (TypeError, lambda: kv.queue("q").put("job", 5)),
            (ValueError, lambda: kv.queue("q").put("job", delay_seconds=float("inf"))),
            (ValueError, lambda: kv.with_prefix("a{")),
        ):
            self.assertRaises(kind, call)
