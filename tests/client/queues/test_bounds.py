"""A job's runs are bounded, and so are the waits that a program has limited."""

import contextlib
import json
from itertools import pairwise
from math import inf

from twisted.internet.defer import CancelledError, Deferred, gatherResults

from kvtwist.client import Client, Get, Increment, Put
from kvtwist.client.queues.model.failures import TRACEBACK_BYTES_MAX
from kvtwist.errors import ManyFailed, OutcomeUnknown, Refused, Unavailable
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated, start


async def fail_with(jobs, error, wait_seconds=0):
    with contextlib.suppress(type(error)):
        async with jobs.take(wait_seconds=wait_seconds):
            raise error


class RunTests(QueueCase):
    @simulated
    async def test_interruptions_are_recorded_paused_and_bounded(self):
        await self.jobs.put("", id="x")
        times = []
        for attempts in range(1, 11):
            await fail_with(self.jobs, CancelledError(), 61)
            times.append(self.now)
            job = await self.jobs.show("x")
            self.assertEqual((job.attempts, job.state == "dead"), (attempts, attempts == 10))
            self.assertIn("CancelledError", job.error)
        pauses = [round(end - began) for began, end in pairwise(times)]
        self.assertEqual(pauses, [0, 1, 2, 4, 8, 16, 32, 60, 60])

    @simulated
    async def test_which_exceptions_count(self):
        for error, counts in (
            (SystemExit(2), True),
            (SystemExit("usage"), True),
            (SystemExit(0), False),
            (BaseExceptionGroup("", [KeyboardInterrupt()]), False),
            (BaseExceptionGroup("", [SystemExit(1)]), True),
            (ExceptionGroup("", [Unavailable(), ExceptionGroup("", [OutcomeUnknown()])]), False),
            (ExceptionGroup("", [Unavailable(), ValueError()]), True),
            (ManyFailed(errors={"a": Unavailable(), "b": Refused()}), True),
            (ManyFailed(), True),
        ):
            for strict in (False, None):
                jobs = self.kv.queue("q", attempts_max=1, strict_attempts=strict)
                await jobs.put("", id="x")
                await fail_with(jobs, error)
                is_dead = (await jobs.show("x")).state == "dead"
                self.assertEqual(is_dead, counts or strict is None, repr(error))
                await jobs.cancel("x")

    @simulated
    async def test_at_most_once_after_a_crash_beside_another_job(self):
        """It is enough that the worker that has crashed is strict, or the next one."""
        for first, second in ((None, False), (False, None)):
            client = self.new_client()
            for _ in range(2):
                await self.jobs.put("a")
                jobs = client.queue("q", attempts_max=1, strict_attempts=first)
                await jobs.take(ttl_seconds=1).take()
            await self.sleep(0)
            self.kill(client)
            jobs = self.kv.queue("q", attempts_max=1, strict_attempts=second)
            self.assertEqual(await self.drain(jobs, 3), [])
            self.assertEqual(await self.drain(jobs.dead_letters), [b"a", b"a"])

    @simulated
    async def test_work_can_be_strict(self):
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=True)
        await jobs.put("", id="x")
        async with jobs.take() as job:
            await job.release()
        working = jobs.work(lambda _: Deferred(), grace_seconds=1)
        await self.sleep(1)
        await self.stop(working)
        self.assertEqual((await jobs.show("x"))[1:5], ("dead", b"", 1, "the worker stops"))
        self.assertRaises(TypeError, self.kv.queue, "q", strict_attempts="no")

    @simulated
    async def test_a_job_that_always_stalls_its_worker_stays_dead(self):
        """The worker wakes up, finds its job among the dead letters, and revives it only twice."""
        jobs, runs = self.kv.queue("q", attempts_max=1, strict_attempts=False), []
        await jobs.put("", id="x")
        working = jobs.work(lambda _: runs.append(1) or Deferred(), ttl_seconds=1)
        await self.sleep(0.5)
        for _ in range(3):
            with self.frozen(self.kv):
                await self.drain(self.other.queue("q", attempts_max=1), 2)
            await self.sleep(5)
        self.assertEqual(((await jobs.show("x")).state, len(runs)), ("dead", 3))
        await self.stop(working)

    @simulated
    async def test_a_worker_that_outlives_an_outage_revives_its_job(self):
        jobs, runs = self.kv.queue("q", attempts_max=1, strict_attempts=False), []
        await jobs.put("", id="x")
        working = jobs.work(lambda job: runs.append(job.attempt) or Deferred(), ttl_seconds=1)
        await self.sleep(0.5)
        with self.cut_off(self.kv):
            await self.drain(self.other.queue("q", attempts_max=1), 2)
            self.assertEqual((await self.other.queue("q").show("x")).state, "dead")
        await self.sleep(15)
        self.assertEqual(runs, [1, 1])
        await self.stop(working)

    @simulated
    async def test_a_dead_letter_has_a_traceback(self):
        def parse_the_order(text):
            json.loads(text)

        jobs = self.kv.queue("q", attempts_max=1)
        await jobs.put("", id="x")
        with contextlib.suppress(ValueError):
            async with jobs.take():
                parse_the_order("{")
        await fail_with(jobs.dead_letters, KeyboardInterrupt())
        job = await jobs.show("x")
        self.assertRegex(job.traceback, r"(?s)in parse_the_order.*JSONDecodeError")
        self.assertEqual(len(job), 10)
        await fail_with(jobs.dead_letters, KeyError("again"))
        self.assertIn("again", (await jobs.show("x")).traceback)
        await jobs.retry("x")
        self.assertIsNone((await jobs.show("x")).traceback)
        await fail_with(jobs, ExceptionGroup("", [KeyError("inner"), OSError("😀" * 99_999)]))
        job = await jobs.show("x")
        self.assertIn("KeyError: 'inner'", job.error)
        self.assertIn("in fail_with", job.traceback)
        self.assertLessEqual(len(json.dumps(job.traceback)), TRACEBACK_BYTES_MAX)


async def drained(items):
    return [each async for each in items]


CALLS = {
    "get": lambda kv: kv.get("a"),
    "put": lambda kv: kv.put("a", ""),
    "get_many": lambda kv: kv.get_many(["a", "b"]),
    "put_many": lambda kv: kv.put_many({"a": "", "b": ""}),
    "delete_many": lambda kv: kv.delete_many(["a", "b"]),
    "batch": lambda kv: kv.batch(Put("a", "")),
    "transaction": lambda kv: kv.transaction(Put("a", ""), Put("b", "")),
    "atomic read": lambda kv: kv.transaction(Get("a"), Get("b")),
    "update": lambda kv: kv.update("a", str),
    "update in a queue": lambda kv: kv.update("a", str),
    "update_many": lambda kv: kv.update_many(["a", "b"], dict),
    "count": lambda kv: kv.count("a"),
    "delete_prefix": lambda kv: kv.delete_prefix("a"),
    "scan": lambda kv: start(drained(kv.scan("a"))),
    "snapshot": lambda kv: start(drained(kv.scan("a", snapshot=True))),
    "watch": lambda kv: start(drained(kv.watch("a"))),
    "mirror": lambda kv: kv.mirror("a"),
    "lock": lambda kv: kv.lock("a", wait_seconds=1).take(),
    "semaphore": lambda kv: kv.semaphore("a", 2, wait_seconds=1).take(),
    "queue.put": lambda kv: kv.queue("a").put(""),
    "queue.show": lambda kv: kv.queue("a").show("x"),
    "gatherResults": lambda kv: gatherResults([kv.get("a")], consumeErrors=True),
}


class OutageTests(QueueCase):
    def errors_of(self, kv, network):
        calls = [call(kv).addErrback(lambda f: [f.value]) for call in CALLS.values()]
        return dict(zip(CALLS, network.result_of(gatherResults(calls), 60), strict=True))

    def counted(self, errors):
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=False)
        for name, (error,) in errors.items():
            self.result(jobs.put(name))
            self.result(start(fail_with(jobs, error)))
        return {each.decode() for each in self.result(start(self.drain(jobs.dead_letters)))}

    def test_no_call_counts_in_an_outage_of_the_own_cluster(self):
        self.result(self.other.put_many({"a": "", "b": ""}))
        with self.cut_off(self.other):
            errors = self.errors_of(self.other, self.cluster.network)
        self.assertEqual(self.counted(errors), set())

    def test_nor_does_one_of_a_client_that_has_never_connected(self):
        with self.cut_off(self.other):
            errors = self.errors_of(self.other, self.cluster.network)
        self.assertEqual(self.counted(errors), set())

    def test_a_closed_client_and_a_wait_that_times_out_are_no_outage(self):
        self.result(self.other.close())
        calls = {"closed": self.other.get("a"), "wait": self.kv.wait("a", 0, timeout_seconds=0)}
        errors = {k: self.result(v.addErrback(lambda f: [f.value])) for k, v in calls.items()}
        self.assertEqual(self.counted(errors), {*calls})

    def test_each_call_counts_at_a_wrong_address(self):
        kv = Client(self.other._kv.reactor, "10.9.9.9:1", insecure=True)
        self.assertEqual(self.counted(self.errors_of(kv, self.cluster.network)), {*CALLS})

    def test_each_call_counts_in_an_outage_of_another_cluster(self):
        self.result(self.other.put_many({"a": "", "b": ""}))
        self.patch(self.other._kv.links, "_origin", lambda: frozenset({"another cluster"}))
        with self.cut_off(self.other):
            errors = self.errors_of(self.other, self.cluster.network)
        self.assertEqual(self.counted(errors), {*CALLS})

    @simulated
    async def test_an_exception_leaves_within_the_timeout_and_is_stored_later(self):
        await self.jobs.put("", id="x")
        with self.assertRaises(ValueError):
            async with self.jobs.take():
                self.cluster.crash(1)
                began = self.now
                raise ValueError
        self.assertEqual(round(self.now - began), 5)
        self.cluster.start_node(1)
        await self.sleep(10)
        self.assertIn("ValueError", (await self.jobs.show("x")).error)

    @simulated
    async def test_explicit_limits_hold(self):
        limited, follower = self.kv.with_timeout(2).with_prefix("app:"), self.kv.queue("next")
        cases = (
            (limited, lambda job, _: job.done(Increment("n"))),
            (limited, lambda job, _: job.retry(9)),
            (limited, lambda _, taking: taking.finish()),
            (self.kv, lambda job, _: job.done(follower.enqueue(""), wait_seconds=2)),
            (self.kv, lambda job, _: job.release(9, wait_seconds=2)),
        )
        for number, (kv, end) in enumerate(cases):
            await kv.queue(f"q{number}").put("")
            taking = kv.queue(f"q{number}").take()
            job = await taking.take()
            await self.sleep(2)
            with self.cut_off(self.kv), self.assertRaises((Unavailable, OutcomeUnknown)):
                began = self.now
                await end(job, taking)
            self.assertEqual(round(self.now - began), 2, number)
            await self.sleep(5)

    @simulated
    async def test_a_view_can_still_wait(self):
        await self.jobs.put("")
        async with self.kv.with_timeout(2).queue("q").take() as job:
            self.cluster.crash(1)
            self.client._kv.reactor.callLater(12, self.cluster.start_node, 1)
            self.assertEqual(await job.done(Increment("n"), wait_seconds=inf), (1,))
