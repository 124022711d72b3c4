"""The loop of ``work``."""

from twisted.internet.defer import Deferred, fail, gatherResults
from twisted.logger import capturedLogs, formatEvent

from kvtwist.client import Condition, Increment
from kvtwist.client.queues import queue
from kvtwist.client.queues.working.handlers import Running
from kvtwist.errors import ConditionsFailed, Unavailable
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class WorkTests(QueueCase):
    def setUp(self):
        super().setUp()
        self.events = self.enterContext(capturedLogs())

    def logged(self):
        return [formatEvent(e) for e in self.events if e["log_namespace"] == "kvtwist.client"]

    @simulated
    async def test_concurrency(self):
        for concurrency in (1, 8, 256):
            running, most = set(), []

            async def handle(job, running=running, most=most):
                running.add(job.id)
                most.append(len(running))
                await self.sleep(1)
                running.remove(job.id)

            working = self.jobs.work(handle, concurrency=concurrency)
            await gatherResults([self.jobs.put("") for _ in range(concurrency + 1)])
            await self.sleep(2.9)
            await self.stop(working)
            self.assertEqual((max(most), await self.contents()), (concurrency, {}))

    def test_default_pauses_span_an_hour(self):
        jobs, times, network = self.kv.queue("q", jitter=0), [], self.cluster.network
        jobs.work(lambda _: times.append(self.now) or 1 / 0)
        self.result(jobs.put("", id="x"))
        while len(times) < 5:  # only the cluster's wall clock goes on, as during an outage
            self.cluster.wall_errors[1] = self.cluster.wall_errors.get(1, 0) + 3600
            jobs._source.known.clock._read_seconds = float("-inf")
            jobs._source.known.finder._announce(b"")
            network.run(0.5)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 5)
        fates = [each.partition("and ")[2] for each in self.logged()]
        pauses = [f"comes back in {each} s" for each in (5, 60, 600, 3600)]
        self.assertEqual(fates, [*pauses, "becomes a dead letter"])
        self.assertEqual(self.result(jobs.dead_letters.count()), 1)

    @simulated
    async def test_a_time_limit(self):
        cancelled = []
        jobs = self.kv.queue("q", attempts_max=2, backoff=1)
        working = jobs.work(lambda _: Deferred(cancelled.append), timeout_seconds=3)
        await jobs.put("")
        await self.sleep(8)
        await self.stop(working)
        (metadata,) = await self.stored_metadata()
        self.assertEqual(metadata.error, "TimeoutError: the job took longer than 3 s")
        self.assertEqual((len(cancelled), len(self.flushLoggedErrors(TimeoutError))), (2, 2))

    @simulated
    async def test_a_stop(self):
        """One job ends within the grace time. The other is released, and the third not taken."""
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=False)
        for value in ("2", "100", "1"):
            await jobs.put(value)
        working = jobs.work(lambda job: self.sleep(int(job.value)), concurrency=2, grace_seconds=5)
        await self.sleep(1)
        began = self.now
        await self.stop(working)
        self.assertEqual(round(self.now - began), 5)
        for value in (b"1", b"100"):
            async with jobs.take(wait_seconds=0) as job:
                self.assertEqual((job.value, job.attempt), (value, 1))

    @simulated
    async def test_a_second_stop_ends_the_grace_time(self):
        await self.jobs.put("")
        working = self.jobs.work(lambda _: Deferred(), grace_seconds=1000)
        await self.sleep(1)
        working.cancel()
        await self.stop(working)
        self.assertEqual(
            [(n.attempt, n.is_running) for n in await self.stored_metadata()], [(0, False)]
        )

    @simulated
    async def test_outages(self):
        """It begins in one, and a job meets another. Neither the limit nor the claim ends it."""

        async def handle(job):
            self.cluster.crash(1)
            await job.done(Increment("n"))

        await self.jobs.put("")
        self.cluster.crash(1)
        jobs = self.new_client().queue("q", attempts_max=1)
        working = jobs.work(handle, ttl_seconds=2, timeout_seconds=3)
        for _ in range(2):
            await self.sleep(20)
            self.cluster.start_node(1)
        await self.sleep(10)
        await self.stop(working)
        self.assertEqual(await self.contents(), {"n": "1"})
        waiting, back = self.logged()
        self.assertRegex(waiting + back, "waiting for the cluster .* again$")

    @simulated
    async def test_the_end_of_an_outage_is_logged_without_a_job(self):
        working = self.jobs.work(print, concurrency=100)
        await self.sleep(1)
        scans = self.scans()
        with self.cut_off(self.kv):
            await self.sleep(20)
        await self.sleep(10)
        await self.stop(working)
        self.assertEqual([each.split()[-1] == "again" for each in self.logged()], [False, True])
        self.assertLess(len(scans), 20)

    @simulated
    async def test_a_done_that_has_failed_is_logged(self):
        async def handle(job):
            await job.done(when=[Condition("absent", None)]).addErrback(lambda _: None)

        await self.jobs.put("", id="x")
        working = self.jobs.work(handle)
        await self.sleep(1)
        await self.stop(working)
        self.assertRegex((await self.jobs.show("x")).error, "ConditionsFailed: .*absent")
        self.assertEqual(len(self.flushLoggedErrors(ConditionsFailed)), 1)

    @simulated
    async def test_a_stop_during_an_outage_ends(self):
        await self.jobs.put("")
        working = self.jobs.work(lambda _: self.sleep(2), concurrency=2)
        await self.sleep(1)
        self.cluster.crash(1)
        began = self.now
        await self.stop(working)
        self.assertEqual(round(self.now - began), 8)

    @simulated
    async def test_a_job_that_another_worker_has_is_interrupted(self):
        cancelled = []
        await self.jobs.put("")
        working = self.jobs.work(lambda _: Deferred(cancelled.append), ttl_seconds=2)
        await self.sleep(1)
        with self.cut_off(self.kv):
            self.assertEqual(await self.drain(self.other.queue("q"), 4), [b""])
        await self.sleep(10)
        self.assertEqual(len(cancelled), 1)
        await self.stop(working)

    @simulated
    async def test_it_ends_with_its_client(self):
        working = self.jobs.work(print, concurrency=3)
        await self.sleep(1)
        await self.kv.close()
        with self.assertRaises(Unavailable):
            await working

    @simulated
    async def test_an_error_after_a_stop_does_not_count(self):
        await self.jobs.put("")
        working = self.jobs.work(lambda _: self.sleep(2).addCallback(lambda _: 1 / 0))
        await self.sleep(1)
        await self.stop(working)
        self.assertEqual([each.attempts for each in await self.jobs.list()], [0])
        self.assertIn("ZeroDivisionError", self.logged()[0])

    @simulated
    async def test_an_error_that_is_false(self):
        class Errors(Exception):
            def __len__(self):
                return 0

        await self.jobs.put("")
        working = self.jobs.work(lambda _: fail(Errors()))
        await self.sleep(1)
        await self.stop(working)
        self.assertEqual((await self.jobs.count(), len(self.flushLoggedErrors(Errors))), (1, 1))

    @simulated
    async def test_a_generator_does_no_job(self):
        await self.jobs.put("")
        working = self.jobs.work(lambda _: (yield))
        await self.sleep(1)
        await self.stop(working)
        self.assertEqual((await self.jobs.count(), len(self.flushLoggedErrors(TypeError))), (1, 1))

    @simulated
    async def test_a_handler_that_cannot_start_leaves_its_job(self):
        self.patch(queue, "twisted_start", lambda *_: 1 / 0)
        await self.jobs.put("a")
        with self.assertRaises(ZeroDivisionError):
            await self.jobs.work(print)
        self.assertEqual(await self.drain(self.jobs), [b"a"])

    @simulated
    async def test_no_job_is_alone_beside_a_handler_that_runs_on(self):
        self.patch(queue, "twisted_start", lambda *_: Running(Deferred(), list))
        await gatherResults([self.jobs.put(""), self.jobs.put("")])
        working = self.jobs.work(print, timeout_seconds=2, grace_seconds=0)
        await self.sleep(3)
        self.assertEqual(
            [each.is_alone for each in await self.stored_metadata() if each.is_running], [False]
        )
        await self.stop(working)
        self.flushLoggedErrors(TimeoutError)

    def test_arguments(self):
        for wrong in ({"concurrency": 0}, {"timeout_seconds": 0}, {"grace_seconds": None}):
            self.assertRaises((TypeError, ValueError), self.jobs.work, print, **wrong)
        self.assertRaises(TypeError, self.jobs.work, None)


class LastFailureTests(QueueCase):
    @simulated
    async def test_a_failure_during_a_stop_is_not_the_last(self):
        async def handle(job):
            await self.sleep(0.1)
            foreseen.append(job._attempt.is_last_failure(KeyError()))
            working.cancel()
            foreseen.append(job._attempt.is_last_failure(KeyError()))
            raise KeyError

        foreseen, jobs = [], self.kv.queue("q", attempts_max=1, strict_attempts=False)
        await jobs.put("")
        await (working := jobs.work(handle))
        self.assertEqual((foreseen, (await jobs.stats()).dead), ([True, False], 0))
