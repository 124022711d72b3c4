"""``job.progress``, ``job.fail`` and ``work(raise_errors=True)``."""

from twisted.internet.defer import Deferred

from kvtwist.errors import LockLost
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class ProgressTests(QueueCase):
    async def shown(self, id="a"):
        return (await self.client.queue("q").show(id)).progress

    @simulated
    async def test_the_latest_text_is_written_once_a_second(self):
        await self.jobs.put("", id="a")
        async with self.jobs.take() as job:
            writes = self.calls("batch")
            await job.progress("<b>\né\ud800" + "x" * 5000)
            self.assertEqual(await self.shown(), "<b>\né\\ud800" + "x" * 994)
            for number in range(250):
                await job.progress(str(number))
                await self.sleep(0.01)
            await self.sleep(5)
            self.assertEqual((await self.shown(), len(writes)), ("249", 4))
            self.assertRaises(TypeError, job.progress, 7)
            await job.done()
            await job.progress("done")
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_the_next_attempt_does_not_show_it(self):
        await self.jobs.put("", id="a")
        job = await self.other.queue("q").take(ttl_seconds=3).take()
        await job.progress("old")
        self.kill(self.other)
        async with self.jobs.take():
            self.assertIsNone(await self.shown())

    @simulated
    async def test_a_cancellation_raises(self):
        await self.jobs.put("", id="a")
        job = await self.jobs.take().take()
        await job.progress("1")
        await self.sleep(2)
        await self.other.queue("q").cancel("a")
        for text in "23":
            with self.assertRaises(LockLost):
                await job.progress(text)
        self.assertEqual(await self.unmarked(), {})

    @simulated
    async def test_an_outage_neither_fails_nor_holds_up_the_job(self):
        await self.jobs.put("", id="a")
        async with self.jobs.take(ttl_seconds=600) as job:
            began = self.now
            with self.cut_off(self.kv):
                for number in range(30):
                    await job.progress(str(number))
                    await self.sleep(1)
            self.assertLess(self.now - began, 32)
            await self.sleep(30)
            self.assertEqual(await self.shown(), "29")

    @simulated
    async def test_many_slots_leave_no_keys(self):
        for slots in (1, 8, 256):
            for _ in range(slots + 3):
                await self.jobs.put("")
            await self.jobs.work(lambda j: j.progress("1"), concurrency=slots, until_empty=True)
            self.assertEqual(await self.contents(), {})


class FailTests(QueueCase):
    @simulated
    async def test_a_dead_letter_at_once_with_its_traceback(self):
        async def handle(job):
            try:
                int(job.value)
            except ValueError as error:
                await job.fail(error)

        await self.jobs.put("seven", id="a")
        await self.jobs.work(handle, until_empty=True)
        dead = await self.jobs.show("a")
        self.assertEqual((dead.state, dead.attempts, dead.error[:10]), ("dead", 1, "ValueError"))
        self.assertIn("int(job.value)", dead.traceback)
        async with self.jobs.dead_letters.take() as job:
            await job.fail("still wrong")
        self.assertEqual((await self.jobs.show("a"))[1:5], ("dead", b"seven", 1, "still wrong"))

    @simulated
    async def test_a_refused_call_does_not_remove_the_job(self):
        await self.jobs.put("", id="a")
        async with self.jobs.take() as job:
            self.assertRaises(TypeError, job.fail, None)
        self.assertEqual(await self.jobs.count(), 1)

    @simulated
    async def test_a_cancelled_job_does_not_come_back(self):
        await self.jobs.put("", id="a")
        async with self.jobs.take() as job:
            await self.jobs.cancel("a")
            with self.assertRaises(LockLost):
                await job.fail("late")
        self.assertEqual(await self.unmarked(), {})


class RaiseErrorsTests(QueueCase):
    @simulated
    async def test_the_first_error_fails_its_job_and_ends_the_work(self):
        for value in "101":
            await self.jobs.put(value)
        with self.assertRaises(ZeroDivisionError):
            await self.jobs.work(lambda job: 1 / int(job.value), raise_errors=True)
        left = [(each.state, each.attempts) for each in await self.jobs.list()]
        self.assertEqual(left, [("waiting", 0), ("delayed", 1)])
        await self.jobs.work(id, raise_errors=True, until_empty=True)

    @simulated
    async def test_a_timeout_and_an_error_during_the_stop(self):
        def stop_and_fail(job):
            working.cancel()
            raise KeyError

        for _ in range(2):
            await self.jobs.put("")
        with self.assertRaises(TimeoutError):
            await self.jobs.work(lambda _: Deferred(), timeout_seconds=1, raise_errors=True)
        working = self.jobs.work(stop_and_fail, raise_errors=True)
        with self.assertRaises(KeyError):
            await working

    def test_the_enqueue_of_rq_points_to_put(self):
        self.assertRaisesRegex(TypeError, r"put\(value\)", self.jobs.enqueue, print)
        self.assertRaisesRegex(TypeError, r"put\(value\)", self.jobs.typed(int).enqueue, max, 1, 2)
