"""Chosen ids, and jobs as operations."""

from twisted.internet.defer import gatherResults

from kvtwist.client import Condition, Get, Increment, Put
from kvtwist.client.queues.model.layout import shown, stored
from kvtwist.errors import ConditionsFailed, DifferentTags
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class EnqueueTests(QueueCase):
    def test_ids_are_text(self):
        for each in ("order-7", "ff", "ff00", "0" * 30, "0" * 29, "ü\n{x}:job", "0" * 30 + "\n"):
            self.assertRegex(stored(each), rb"\A[0-9a-f]+\Z")
            self.assertEqual(shown(stored(each)), each)

    @simulated
    async def test_one_job_for_an_id(self):
        queues = [self.new_client().queue("q") for _ in range(8)] * 32
        ids = await gatherResults([each.put("a", Increment("n"), id="order-7") for each in queues])
        self.assertEqual(({*ids}, (await self.kv.get("n")).value), ({"order-7"}, b"1"))
        async with self.jobs.take() as job:
            await self.jobs.put("running", id=job.id, exist_ok=True)
            await job.retry(1)
        await self.jobs.put("delayed", id="order-7", exist_ok=True)
        async with self.jobs.take() as job:
            await job.retry()
        await self.jobs.put("dead", id="order-7", exist_ok=True)
        self.assertEqual(await self.drain(self.jobs.dead_letters), [b"a"])
        await self.jobs.put("again", id="order-7")
        self.assertEqual(await self.drain(self.jobs), [b"again"])

    @simulated
    async def test_a_repeated_put_ignores_its_own_conditions(self):
        for _ in range(2):
            await self.jobs.put("a", Put("order", ""), id="x", when=[Condition("order", 0)])
        with self.assertRaises(ConditionsFailed):
            await self.jobs.put("b", id="y", when=[Condition("order", 0)])
        self.assertEqual(await self.drain(self.jobs), [b"a"])

    @simulated
    async def test_in_a_transaction(self):
        kv, jobs = self.kv.with_prefix("app:"), self.jobs
        operations = jobs.enqueue("a", id="x"), Increment("n"), jobs.enqueue("b", id="x")
        self.assertEqual(await kv.transaction(*operations), ("x", 1, None))
        self.assertEqual(await kv.transaction(*operations), (None, 2, None))
        with self.assertRaises(ConditionsFailed) as caught:
            await kv.transaction(*operations, jobs.enqueue("c"), when=[Condition("n", 0)])
        self.assertEqual([each.key for each in caught.exception.failures], [b"n"])
        with self.assertRaisesRegex(ValueError, "two queues"):
            await kv.transaction(operations[0], kv.queue("q").enqueue("", id="x"))
        job_id, _ = await self.kv.batch(jobs.enqueue("d"), Get("{q}"))
        with self.assertRaises(DifferentTags):
            await self.kv.batch(jobs.enqueue("e"), Get("other"))
        await jobs.put("d", id=job_id)
        self.assertEqual(await self.drain(jobs), [b"a", b"d"])

    @simulated
    async def test_a_pipeline(self):
        second = self.kv.with_prefix("app:").queue("second")
        await self.jobs.put("a")
        async with self.jobs.take() as job:
            with self.assertRaises(ConditionsFailed):
                await job.done(second.enqueue("never"), when=[Condition("absent", None)])
            self.assertEqual(await job.done(Increment("n"), second.enqueue("b", id="x")), (1, "x"))
        self.assertEqual(await self.drain(second), [b"b"])

    @simulated
    async def test_a_periodic_job_keeps_its_id(self):
        times = []
        await self.jobs.put("", id="tick")
        for _ in range(3):
            async with self.jobs.take() as job:
                times.append(self.now)
                successor = self.jobs.enqueue("", id="tick", delay_seconds=10)
                self.assertEqual(await job.done(successor), ("tick",))
        self.assertEqual([int(each - times[0]) for each in times], [0, 10, 20])
        self.assertEqual(await self.jobs.count(), 1)
