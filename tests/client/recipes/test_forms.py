"""Recipes in blocking and asyncio programs, and the threads of a blocking program's code."""

import asyncio
import sys
import time
from collections import UserDict
from functools import partial
from math import inf
from queue import SimpleQueue
from threading import Event, current_thread, get_ident
from unittest import mock

from kvtwist import aio, blocking
from kvtwist.client import Condition, Increment
from kvtwist.client.queues.claiming import progress
from kvtwist.errors import LockLost
from tests.client.test_forms import NodeCase


class BlockingTests(NodeCase):
    def setUp(self):
        super().setUp()
        self.kv = self.enterContext(blocking.Client(self.node.peers)).with_prefix("{t}")

    def test_recipes(self):
        kv, jobs, election = self.kv, self.kv.queue("q", attempts_max=1), self.kv.election("e")
        with kv.lease() as lease, kv.register("r", ""), kv.semaphore("s", 2) as permit:
            kv.put("a", "", lease=lease, held=permit)
            self.assertEqual([each.key for each in kv.scan(helper_keys=False)], [b"a", b"r"])
        with election.lead("a") as leader:
            leader.set_value("b")
            self.assertEqual((election.leader(), next(election.observe())), (b"b", b"b"))
            jobs.put("job", held=leader)
        with jobs.take() as job, self.assertRaises(TypeError):
            job.done(when=7)
        with jobs.dead_letters.take() as job:
            job.give_back()
        with jobs.dead_letters.take(wait_seconds=0) as job:
            self.assertEqual((job.value, job.done(Increment("n"))), (b"job", (1,)))
            job.give_back()  # as in a ``finally``
        self.assertEqual(kv.count(), 1)

    def test_a_slot_has_one_thread_again_when_its_abandoned_handler_returns(self):
        jobs, over, threads = self.kv.queue("q", attempts_max=1), Event(), []

        def handle(job):
            threads.append(current_thread())
            if len(threads) == 1:
                over.wait()
            else:
                over.set()
                threads[0].join()  # or it might wake up only during the last jobs

        self.kv.batch(*(jobs.enqueue("") for _ in range(12)))
        with self.assertLogs("kvtwist"):
            jobs.work(handle, timeout_seconds=1, until_empty=True)
        self.assertEqual((len({*threads}), len({*threads[-3:]})), (2, 1))

    def test_work(self):
        """A thread that hangs costs its job an attempt, and not the worker its slot."""
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=False)
        stop, over = Event(), Event()
        self.addCleanup(over.set)
        actions = {
            "hangs": over.wait,
            "exits": sys.exit,
            "forgets": partial(asyncio.sleep, 0),
            "stops": stop.set,
        }
        self.kv.batch(*(jobs.enqueue("", id=each) for each in actions))
        with self.assertLogs("kvtwist") as logs:
            jobs.work(lambda job: actions[job.id](), timeout_seconds=1, stop=stop)
        errors = [each.error[:12] for each in jobs.list()]
        self.assertEqual(
            (errors, len(logs.records)), (["TimeoutError", "RuntimeError", "TypeError: t"], 3)
        )
        self.assertEqual(
            (jobs.retry("hangs"), jobs.cancel("exits"), jobs.cancel("forgets")), (1, 1, 1)
        )
        self.assertEqual(jobs.retry_all(), 0)
        self.assertEqual(self.kv.queues(), [jobs.stats()._replace(oldest_seconds=mock.ANY)])
        with self.assertRaises(KeyboardInterrupt), jobs.take():
            raise KeyboardInterrupt
        with jobs.take(wait_seconds=0) as job:
            job.release()
        self.assertEqual(jobs.show("hangs")[1:4], ("waiting", b"", 1))
        self.assertRaisesRegex(TypeError, "async", jobs.work, asyncio.sleep)

    def test_results(self):
        jobs = self.kv.with_prefix("app:").queue("q")
        job_id = jobs.put("a")
        jobs.work(lambda job: job.done(result=job.value * 2), concurrency=3, until_empty=True)
        self.assertEqual((jobs.wait(job_id), jobs.result(job_id)), (b"aa", b"aa"))

    def test_only_with_timeout_limits_done(self):
        for kv, seconds in ((self.kv, inf), (self.kv.with_timeout(9), 9)):
            jobs = kv.with_prefix("app:").queue("q")
            jobs.put("")
            with jobs.take() as job:
                self.assertEqual(job._job._limit(None), seconds)

    def test_the_callers_code_runs_on_its_thread(self):
        kv, threads = self.kv, []

        def noted(result):
            threads.append(get_ident())
            return result

        class Lazy(UserDict):
            def __getitem__(self, key):
                return noted("1")

        kv.put_many(Lazy(a=None))
        kv.get_many(keys=map(noted, "a"))
        kv.batch(when=map(noted, [Condition("a", None)]))
        kv.update_json("a", noted)
        kv.update("a", change=lambda _: noted("2"))
        kv.update_many(map(noted, "a"), lambda _: noted({}))
        self.assertEqual(threads, [get_ident()] * 7)
        self.assertEqual(kv.delete_many(each.key for each in kv.scan()), {b"a": True})

    def test_one_block_for_each_call(self):
        semaphore = self.kv.semaphore("s", 2)
        with semaphore, self.assertRaisesRegex(RuntimeError, "again"), semaphore:
            pass

    def test_ctrl_c_in_a_function(self):
        def interrupted(_):
            raise KeyboardInterrupt

        self.assertRaises(KeyboardInterrupt, self.kv.update_many, ["a"], interrupted)
        self.assertEqual(self.kv.update_many(["a"], lambda _: {"a": "1"}), {"a": b"1"})

    def test_hanging_callbacks_stop_nothing(self):
        kv, hanging, over = self.kv, SimpleQueue(), Event()
        self.addCleanup(over.set)

        def hang(*_):
            hanging.put(kv.get("a").value)
            over.wait()

        self.enterContext(kv.mirror("a", on_change=hang))
        kv.put("a", "1")
        with self.assertRaises(LockLost), kv.lock("l", on_lost=hang) as held:
            held.when_lost().addCallback(hang)
            kv.delete("l")
            kv.put("b", "", held=held)
        self.assertEqual([hanging.get(timeout=20) for _ in range(3)], [b"1"] * 3)

    def test_a_watch_starts_at_the_call(self):
        with self.kv.watch(timeout_seconds=20) as watch:
            self.kv.put("a", "")
            self.assertEqual(next(watch).key, b"a")


class AioTests(NodeCase):
    def test_recipes(self):
        client = aio.Client(self.node.peers)
        kv = client.with_prefix("{t}")
        jobs, election = kv.queue("q"), kv.election("e")

        async def test():
            watch = await kv.watch("a", timeout_seconds=20)
            async with kv.lease() as lease, kv.register("r", ""), kv.semaphore("s", 2) as permit:
                await kv.put("a", "", lease=lease, held=permit)
                self.assertEqual((await anext(watch)).key, b"a")
            async with election.lead("a") as leader:
                await leader.set_value("b")
                self.assertEqual(await anext(election.observe()), b"b")
                await jobs.put("job", held=leader)
            async with jobs.take() as job:
                job.done(Increment("n")).close()  # as if it were not awaited
            self.assertIn("not awaited", (await jobs.show(job.id)).error)
            async with jobs.take(wait_seconds=0) as job:
                self.assertEqual((job.attempt, await job.done(Increment("n"))), (2, (1,)))
            self.assertEqual(await kv.count(), 1)
            await client.close()

        asyncio.run(test())

    def test_work(self):
        client = aio.Client(self.node.peers)
        jobs = client.with_prefix("{t}").queue("q", attempts_max=1, strict_attempts=False)
        stop = asyncio.Event()
        first = jobs.enqueue("", id="hangs")

        async def handle(job):
            if job.id == "hangs":
                try:
                    await asyncio.sleep(1000)
                finally:
                    await jobs.put("", id="stops")
            stop.set()

        async def cancelled():
            async with jobs.take():
                asyncio.current_task().cancel()
                await asyncio.sleep(1000)

        async def test():
            await client.batch(first)
            await asyncio.wait([asyncio.create_task(cancelled())])
            await jobs.work(handle, timeout_seconds=0.2, stop=stop)
            (job,) = await jobs.list()
            self.assertEqual((job.id, job.state, job.error[:7]), ("hangs", "dead", "Timeout"))
            await client.close()

        with self.assertLogs("kvtwist"):
            asyncio.run(test())

    def test_results_and_time_limits(self):
        async def test():
            async with aio.Client(self.node.peers) as kv:
                jobs = kv.queue("q")
                waiting = asyncio.create_task(jobs.wait(await jobs.put("", id="x")))
                with self.assertRaises(TimeoutError):
                    async with asyncio.timeout(None) as limit, jobs.take():
                        limit.reschedule(0)
                        await asyncio.sleep(1000)
                self.assertIn("CancelledError", (await jobs.show("x")).error)
                await jobs.work(lambda job: job.done(result=str(job.attempt)), until_empty=True)
                self.assertEqual(await waiting, b"2")

        asyncio.run(test())

    def test_a_lock_that_is_just_lost_logs_nothing(self):
        async def test():
            async with aio.Client(self.node.peers) as kv:
                with self.assertRaisesRegex(LockLost, "lease expired"):
                    async with kv.lock("l", on_lost=lambda: lost.append(1)) as held:
                        await kv.delete("l")
                        held._renewal._end_seconds = 0  # as after a freeze, before any timer

        lost = []
        asyncio.run(test())
        self.assertEqual((lost, self.flushLoggedErrors()), ([1], []))


class ProgressTests(NodeCase):
    def test_a_task_that_awaits_nothing_else_learns_of_its_cancellation(self):
        async def main():
            async with aio.Client(self.node.peers) as kv:
                jobs = kv.queue("q")
                await jobs.put("")
                async with jobs.take(cancel=False) as job:
                    await job.progress("first")
                    await jobs.cancel(job.id)
                    time.sleep(0.1)
                    reached.append("second")
                    await job.progress("second")
                    reached.append("end")

        reached = []
        self.patch(progress, "PROGRESS_PAUSE_SECONDS", 0.1)
        self.assertRaises(LockLost, asyncio.run, main())
        self.assertEqual(reached, ["second"])
