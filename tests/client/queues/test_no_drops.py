"""No call returns normally and drops work, and no worker repeats a job that runs at most once."""

import contextlib
from datetime import timedelta

from twisted.internet.defer import fail

from kvtwist import aio, blocking
from kvtwist.client import Increment, Put, delete_record
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues import putting
from kvtwist.client.queues.queue import cancel_all
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import DiskFull, JobExists, JobFailed, Refused
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated

ONCE = {"attempts_max": 1, "strict_attempts": True}


class TakenIdTests(QueueCase):
    @simulated
    async def test_only_the_same_call_returns(self):
        async def check():
            same = Put(b"k", b"1", timedelta(minutes=1)), Increment("n")
            self.assertEqual(await self.other.queue("q").put(b"a", *same, id="x"), "x")
            for call in (("b", *same), ("a",), ("a", same[0]), ("a", Put("k", "2", 60), same[1])):
                with self.assertRaisesRegex(JobExists, "nothing was written"):
                    await self.jobs.put(*call, id="x")

        await self.jobs.put("a", Put("k", "1", 60), Increment("n"), id="x", delay_seconds=9)
        await check()
        async with self.jobs.take() as job:
            await check()
            await job.retry(5)
        await check()
        self.assertEqual(
            (await self.contents("k"), await self.contents("n")), ({"k": "1"}, {"n": "1"})
        )

    @simulated
    async def test_a_write_beside_a_plain_job_and_a_large_value(self):
        await self.jobs.put("a" * 100_000, id="x")
        self.assertEqual(await self.jobs.put("a" * 100_000, id="x"), "x")
        for call in (["b" * 100_000], ["a" * 100_000, Put("k", "")]):
            with self.assertRaises(JobExists):
                await self.jobs.put(*call, id="x")
        with self.assertRaisesRegex(ValueError, "have the id 'y'"):
            await self.jobs.put("a", self.jobs.enqueue("b", id="y"), id="y")

    @simulated
    async def test_a_dead_letter(self):
        await self.jobs.put("a", id="x")
        await (await self.jobs.take().take()).fail("no")
        with self.assertRaisesRegex(JobExists, "a dead letter has the id 'x'"):
            await self.jobs.put("a", id="x")

    @simulated
    async def test_an_id_that_becomes_free_meanwhile(self):
        async def late(*arguments):
            await self.drain(self.other.queue("q"))
            return await located(*arguments)

        located = putting.located
        self.patch(putting, "located", late)
        for value in "ab":
            await self.jobs.put(value, id="x")
        self.assertEqual(await self.drain(self.jobs), [b"b"])


class EndingTests(QueueCase):
    @simulated
    async def test_a_returned_operation_makes_a_dead_letter_at_once(self):
        for returned in (Put("k", ""), [Put("k", ""), Increment("n")]):
            job_id = await self.jobs.put("a")
            await self.jobs.work(lambda _, returned=returned: returned, until_empty=True)
            info = await self.jobs.show(job_id)
            self.assertEqual((info.state, info.attempts), ("dead", 1))
            self.assertRegex(info.error, r"returned Put\(...\).*job.done")
        self.assertEqual(len(self.flushLoggedErrors(TypeError)), 2)

    @simulated
    async def test_wait_raises_for_a_cancelled_job(self):
        for job_id, cancel in ((None, self.jobs.cancel), ("x", lambda _: cancel_all(self.jobs))):
            job_id = await self.jobs.put("a", id=job_id)
            waiting = self.jobs.wait(job_id)
            await self.sleep(1)
            await cancel(job_id)
            for each in (waiting, self.jobs.wait(job_id)):
                with self.assertRaisesRegex(JobFailed, "was cancelled"):
                    await each
        marks = [await self.kv.get(key) for key in await self.contents()]
        self.assertEqual([bool(each.ttl_seconds) for each in marks], [True] * 3)

    @simulated
    async def test_a_cancelled_job_that_is_replaced(self):
        waiting = self.other.queue("q").wait(await self.jobs.put("a", id="x"))
        await self.sleep(1)
        with self.frozen(self.other):
            await self.jobs.cancel("x")
            second = self.jobs.wait(await self.jobs.put("b", id="x"))
        with self.assertRaisesRegex(JobFailed, "was cancelled"):
            await waiting
        await self.drain(self.jobs)
        self.assertEqual((await second, await self.jobs.wait("x")), (None, None))

    @simulated
    async def test_a_full_disk_does_not_stop_a_cancellation(self):
        def full(kv, *operations, **options):
            has_put = any(isinstance(each, Put) for each in operations)
            return fail(DiskFull()) if has_put else batch(kv, *operations, **options)

        for job_id in "xy":
            await self.jobs.put("a", id=job_id)
        batch = KV.batch
        self.patch(KV, "batch", full)
        self.assertEqual((await self.jobs.cancel("x"), await cancel_all(self.jobs)), (True, 1))


class DeletePrefixTests(QueueCase):
    @simulated
    async def test_it_refuses_before_it_deletes_anything(self):
        view = self.kv.with_prefix("app:")
        await view.put_many({f"orders:{number}": "" for number in range(5)})
        await view.queue("orders").put("a")
        await self.kv.delete_prefix(INDEX_PREFIX + b"app")  # as after 30 days
        before = await self.contents()
        for kv, prefix in ((view, "orders:"), (self.kv, "a"), (view, "orders:kvtwist-")):
            with self.assertRaisesRegex(Refused, "queue 'app:orders'.*helper_keys=False"):
                await kv.delete_prefix(prefix)
        self.assertEqual(await self.contents(), before)
        self.assertEqual(await view.delete_prefix("orders:kvtwist-queue"), 2)
        self.assertEqual(await view.delete_prefix("orders:"), 5)

    @simulated
    async def test_a_job_that_is_put_after_the_check_stays(self):
        async def then_put(*arguments):
            await check(*arguments)
            await self.jobs.put("a")

        check = delete_record.refuse_queues
        self.patch(delete_record, "refuse_queues", then_put)
        self.assertEqual(await self.kv.delete_prefix("q"), 0)
        self.assertEqual(await self.drain(self.jobs), [b"a"])


class AtMostOnceTests(QueueCase):
    async def crash(self):
        client = self.new_client()
        await client.queue("q").take(ttl_seconds=1).take()
        await self.sleep(0)
        self.kill(client)

    @simulated
    async def test_any_worker_honours_it(self):
        once = self.kv.queue("q", **ONCE)
        await once.put("crashes")
        await self.crash()
        self.assertEqual(await self.drain(self.jobs, 3), [])
        await self.kv.batch(once.enqueue("raises"))
        await self.jobs.put("usual")
        runs, jobs = [], self.other.queue("q", attempts_max=3, backoff=0)
        await jobs.work(lambda job: runs.append(job.value) or 1 / 0, until_empty=True)
        self.flushLoggedErrors(ZeroDivisionError)
        self.assertEqual(runs, [b"raises", *[b"usual"] * 3])

    @simulated
    async def test_it_outlasts_the_metadata_a_release_and_a_retry(self):
        await self.kv.queue("q", **ONCE).put("a", id="x", delay_seconds=1)
        await self.sleep(2)
        await self.kv.delete_many([key for key in await self.contents() if key.endswith(":note")])
        await (await self.jobs.take().take()).release()
        for _ in range(2):
            await self.crash()
            self.assertEqual(await self.drain(self.jobs, 3), [])
            with contextlib.suppress(KeyError):  # looking at a dead letter does not use it up
                async with self.jobs.dead_letters.take():
                    raise KeyError
            self.assertTrue(await self.jobs.retry("x"))

    @simulated
    async def test_a_schedule_passes_it_on(self):
        repeating = self.kv.queue("q", **ONCE).repeat("s", 2)
        await self.crash()
        await self.stop(repeating)
        await self.drain(self.jobs, 3)
        self.assertEqual(await self.jobs.dead_letters.count(), 1)

    def test_all_clients_declare_it(self):
        for client in (blocking.Client(":1"), aio.Client(":1")):
            lenient = ONCE | {"strict_attempts": False}
            for options, wanted in ((ONCE, True), ({"attempts_max": 1}, True), (lenient, False)):
                job = client.queue("q", **options).typed(int).enqueue(1)
                job._warning.dismiss()
                self.assertIs(job._is_once, wanted)
