"""Calls by id, results, due times, and calls that store nothing."""

from contextlib import ExitStack
from datetime import UTC, datetime, timedelta, timezone

from twisted.internet.defer import gatherResults
from twisted.logger import capturedLogs, formatEvent

from kvtwist.client import Put
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.model.layout import Layout
from kvtwist.errors import JobExists, JobFailed
from tests.client.queues.case import QueueCase
from tests.client.queues.test_bounds import fail_with
from tests.client.recipes.case import simulated, start


class ResultTests(QueueCase):
    @simulated
    async def test_waiters_follow_a_job_through_a_failure_and_an_outage(self):
        job_id = await self.jobs.put("")
        queues = [self.new_client().queue("q") for _ in range(8)] * 32
        waiting = [each.wait(job_id) for each in queues]
        await self.sleep(1)
        await fail_with(self.jobs, ValueError())
        self.cluster.crash(1)
        await self.sleep(8)
        self.cluster.start_node(1)
        async with self.jobs.take() as job:
            await self.sleep(5)
            self.assertFalse(any(each.called for each in waiting))
            await job.done(result="ü", result_ttl_seconds=10)
        self.assertEqual({*await gatherResults(waiting)}, {"ü".encode()})
        self.assertEqual(await self.jobs.wait(job_id, timeout_seconds=0), "ü".encode())
        await self.sleep(12)
        self.assertEqual((await self.jobs.result(job_id), await self.contents()), (None, {}))

    @simulated
    async def test_a_dead_letter_and_a_timeout(self):
        waiting = self.jobs.wait(await self.jobs.put("", id="x"))
        for seconds in (0, 2):
            with self.assertRaisesRegex(TimeoutError, "'x' .* has not ended"):
                await self.jobs.wait("x", timeout_seconds=seconds)
        began = self.now
        with self.cut_off(self.other), self.assertRaises(TimeoutError):
            await self.other.queue("q").wait("x", timeout_seconds=1)
        self.assertEqual(round(self.now - began), 1)
        for _ in range(2):
            await fail_with(self.jobs, ValueError("no"))
        with self.assertRaisesRegex(JobFailed, "ValueError: no"):
            await waiting

    @simulated
    async def test_an_id_that_is_used_again_has_no_old_result(self):
        for end in (lambda: self.drain(self.jobs), lambda: self.jobs.cancel("x")):
            waiting = self.jobs.wait(await self.jobs.put("", id="x"))
            await self.sleep(1)
            async with self.jobs.take() as job:
                await job.done(self.jobs.enqueue("", id="x"), result="first")
            self.assertEqual(await waiting, b"first")
            waiting = self.jobs.wait("x")
            if await end() is True:
                with self.assertRaisesRegex(JobFailed, "was cancelled"):
                    await waiting
            else:
                self.assertIsNone(await waiting)
            self.assertEqual(await self.unmarked(), {})

    @simulated
    async def test_a_wrong_result_does_not_drop_the_job(self):
        await self.jobs.put("a")
        async with self.jobs.take() as job:
            self.assertRaises(TypeError, job.done, result={})
            self.assertRaises(ValueError, job.done, result="", result_ttl_seconds=0)
        self.assertEqual(await self.drain(self.jobs), [b"a"])


class LookupTests(QueueCase):
    @simulated
    async def test_a_lookup_reads_only_the_keys_of_its_job(self):
        once = self.kv.queue("q", attempts_max=1)
        ids = [await once.put("", id=each) for each in (None, "a", None, "b", None, "c", None)]
        await gatherResults([once.put("") for _ in range(30)])
        for jobs in (once, once, once, once, self.jobs, self.jobs):
            await fail_with(jobs, ValueError())
        await once.take().take()
        await once.retry(ids[0])
        ids += [await once.put(""), await once.put("", id="d"), await once.put("", delay_seconds=1)]
        await self.sleep(3)
        pages = self.spied(Layout, "whole_entries")
        self.assertEqual([(await once.show(each)).id for each in ids], ids)
        self.assertIsNone(await once.dead_letters.show("d"))
        self.assertLessEqual(max(len(items) for _, items, _ in pages), 3)

    @simulated
    async def test_an_outdated_or_missing_hint(self):
        await self.jobs.put("a", id="x")
        (key,) = (each for each in await self.contents() if ":due:" in each)
        await self.kv.put(key, "0" * 16 + "-ff78")
        self.assertEqual((await self.jobs.show("x")).value, b"a")
        await self.kv.delete(key)
        self.assertEqual((await self.jobs.cancel("x"), await self.unmarked()), (True, {}))

    @simulated
    async def test_hints_take_no_room_of_the_program(self):
        batches = self.calls("batch")
        await self.kv.batch(*(self.jobs.enqueue("", id=str(each)) for each in range(64)))
        self.assertLess(len(batches), 6)
        async with self.jobs.take() as job:
            await job.done(*(Put(f"k{each}", "") for each in range(1020)))
        self.assertEqual(await self.kv.count("q:kvtwist-queue{q}:due:"), 63)

    @simulated
    async def test_a_late_cleanup_does_not_fail_a_committed_done(self):
        await self.jobs.put("", id="x")
        job, transaction = await self.jobs.take().take(), KV.transaction
        with ExitStack() as cuts:

            async def commit_late(*operations, **options):
                results = await transaction(*operations, **options)
                await self.sleep(1)
                cuts.enter_context(self.cut_off(self.kv))
                return results

            self.patch(KV, "transaction", lambda *a, **k: start(commit_late(*a, **k)))
            await job.done(*(Put(f"k{each}", "") for each in range(1020)), wait_seconds=2)
        self.assertEqual(await self.other.count("k1019"), 1)


class PutTests(QueueCase):
    @simulated
    async def test_a_due_time(self):
        job = await self.jobs.show(await self.jobs.put("now"))
        began, now = self.now, datetime.fromtimestamp(job.put_at, timezone(timedelta(hours=-7)))
        await self.jobs.put("later", due_at=now + timedelta(seconds=20))
        await self.kv.batch(self.jobs.enqueue("past", due_at=datetime(1900, 1, 1, tzinfo=UTC)))
        self.assertEqual(await self.drain(self.jobs), [b"now", b"past"])
        async with self.jobs.take() as job:
            self.assertEqual((job.value, round(self.now - began)), (b"later", 20))
        self.assertRaisesRegex(ValueError, "zone", self.jobs.put, "", due_at=datetime(2030, 1, 1))
        self.assertRaises(TypeError, self.jobs.put, "", due_at=now.date())
        self.assertRaises(ValueError, self.jobs.put, "", due_at=now, delay_seconds=1)

    @simulated
    async def test_a_due_time_is_kept_although_the_clock_was_wrong(self):
        job = await self.jobs.show(await self.jobs.put("now"))
        self.cluster.wall_errors[1] = 60
        await self.other.queue("q").put("a", due_at=datetime.fromtimestamp(job.put_at + 70, UTC))
        self.cluster.wall_errors[1] = 0
        self.assertEqual(await self.drain(self.jobs, 69), [b"now"])
        self.assertEqual(await self.drain(self.jobs, 2), [b"a"])

    @simulated
    async def test_an_enqueue_that_is_never_sent_warns(self):
        await self.kv.batch(self.jobs.enqueue("sent"))
        await self.jobs.put("put")
        self.assertRaises(TypeError, self.jobs.put, "wrong", 5)
        self.assertEqual(self.flushWarnings(), [])
        self.jobs.enqueue("dropped")
        (warning,) = self.flushWarnings()
        self.assertEqual((warning["category"], warning["filename"]), (RuntimeWarning, __file__))

    @simulated
    async def test_a_taken_id_is_reported(self):
        await self.jobs.put("a", id="x", exist_ok=False)
        with self.assertRaises(JobExists):
            await self.jobs.put("a", Put("k", ""), id="x", exist_ok=False)
        for arguments, count in ((["a"], 0), (["b"], 1), (["a", Put("k", "")], 1)):
            with capturedLogs() as events:
                self.assertEqual(await self.jobs.put(*arguments, id="x", exist_ok=True), "x")
            self.assertEqual(sum("has dropped" in formatEvent(each) for each in events), count)
        self.assertIsNone(await self.kv.get("k"))
