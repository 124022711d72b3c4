"""What the ways to end a job cost it: an attempt, a pause, or nothing."""

import contextlib
from datetime import UTC, datetime
from itertools import pairwise

from twisted.internet.defer import Deferred

from kvtwist.client import Condition, Increment
from kvtwist.errors import (
    ConditionsFailed,
    DiskFull,
    InvalidValue,
    NotDone,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from kvtwist.testing.disk import full
from tests.client.queues.case import QueueCase
from tests.client.queues.test_bounds import fail_with
from tests.client.recipes.case import simulated

NEVER = [Condition("absent", None)]


class EndingCase(QueueCase):
    async def state(self):
        (info,) = await self.jobs.list()
        return info.state, info.attempts

    async def work(self, handle, seconds=1, **options):
        working = self.jobs.work(handle, **options)
        await self.sleep(seconds)
        await self.stop(working)


class AttemptTests(EndingCase):
    @simulated
    async def test_a_block_that_ends_after_a_failed_done_counts(self):
        await self.jobs.put("a")
        for attempt in (1, 2):
            async with self.jobs.take(wait_seconds=1) as job:
                self.assertEqual(job.attempt, attempt)
                with self.assertRaises(ConditionsFailed):
                    await job.done(Increment("sent"), when=NEVER)
        self.assertEqual((await self.state(), await self.kv.get("sent")), (("dead", 2), None))

    @simulated
    async def test_so_does_a_handler_that_returns_even_without_awaiting_it(self):
        async def awaits(job):
            with contextlib.suppress(ConditionsFailed):
                await job.done(when=NEVER)

        def forgets(job):
            job.done(Increment("sent"), when=NEVER).addErrback(lambda _: None)

        for handle in (awaits, forgets):
            job_id = await self.jobs.put("a")
            await self.work(handle)
            self.assertEqual(await self.state(), ("delayed", 1), handle)
            await self.jobs.cancel(job_id)
        self.assertEqual(len(self.flushLoggedErrors(ConditionsFailed, RuntimeError)), 2)

    @simulated
    async def test_give_back_counts_and_the_last_pause_repeats(self):
        jobs, times = self.kv.queue("q", attempts_max=4, backoff=[1, 3], jitter=0), []
        await jobs.put("a")
        for _ in range(4):
            async with jobs.take() as job:
                times.append(self.now)
                await job.give_back()
        self.assertEqual([round(end - began) for began, end in pairwise(times)], [1, 3, 3])
        self.assertEqual(await self.state(), ("dead", 4))

    @simulated
    async def test_retry_delays_and_counts(self):
        await self.jobs.put("a")
        began = self.now
        for attempt in (1, 2):
            async with self.jobs.take() as job:
                self.assertEqual(job.attempt, attempt)
                await job.retry(7)
        self.assertEqual((round(self.now - began), await self.state()), (7, ("dead", 2)))

    @simulated
    async def test_a_release_never_counts(self):
        """Interruptions would end the job at the tenth."""
        await self.jobs.put("a")
        for _ in range(16):
            async with self.jobs.take(wait_seconds=0) as job:
                await job.release()
        self.assertEqual(await self.state(), ("waiting", 0))

    @simulated
    async def test_a_stop_of_work_never_counts(self):
        await self.jobs.put("a")
        for _ in range(12):
            await self.work(lambda _: Deferred(), grace_seconds=1)
            self.assertEqual(await self.state(), ("waiting", 0))

    @simulated
    async def test_the_errors_of_an_outage_pause_for_5_seconds(self):
        for error in (Unavailable, Overloaded, OutcomeUnknown, DiskFull):
            job_id, began = await self.jobs.put("a"), self.now
            for _ in range(3):
                await fail_with(self.jobs, error("try later"), 10)
            self.assertEqual((round(self.now - began), await self.state()), (10, ("delayed", 0)))
            await self.jobs.cancel(job_id)


class WaitTests(EndingCase):
    @simulated
    async def test_release_retry_and_done_wait_through_an_outage(self):
        await self.jobs.put("a")
        for call, attempt in (("release", 1), ("retry", 1), ("done", 2)):
            async with self.jobs.take() as job:
                self.assertEqual(job.attempt, attempt)
                self.cluster.crash(1)
                self.sleep(20).addCallback(lambda _: self.cluster.start_node(1))
                await getattr(job, call)()
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_with_timeout_limits_done_on_a_full_disk(self):
        """The call takes one timeout, and the end of the block another."""
        await self.jobs.put("a")
        began = self.now
        with self.assertRaises((NotDone, OutcomeUnknown)):
            async with self.kv.with_timeout(2).queue("q").take() as job:
                self.cluster.disks[1].problem = full()
                await job.done(Increment("sent"))
        self.assertLess(self.now - began, 4.5)

    @simulated
    async def test_until_empty_leaves_delayed_failed_and_running_jobs(self):
        seen = []
        await self.jobs.put("running")
        async with self.other.queue("q").take():
            await self.jobs.put("delayed", delay_seconds=100)
            await self.jobs.put("future", due_at=datetime(2040, 1, 1, tzinfo=UTC))
            await self.jobs.put("past", due_at=datetime(1970, 1, 1, tzinfo=UTC))
            await self.jobs.work(lambda job: seen.append(job.value) or 1 / 0, until_empty=True)
        self.assertEqual((seen, len(self.flushLoggedErrors(ZeroDivisionError))), ([b"past"], 1))


class ValueTests(EndingCase):
    @simulated
    async def test_what_a_handler_returns_is_no_result(self):
        job_id = await self.jobs.put("a")
        await self.jobs.work(lambda _: "not stored", until_empty=True)
        self.assertEqual((await self.jobs.wait(job_id), await self.contents()), (None, {}))

    @simulated
    async def test_the_invalid_value_of_a_taken_job_raises(self):
        await self.jobs.put("typo")
        async with self.jobs.typed(int).take() as job:
            self.assertRaises(InvalidValue, lambda: job.value)
