"""Only a job's own failures and crashes dead-letter it."""

import contextlib

from twisted.internet.defer import CancelledError, Deferred, fail, succeed

from kvtwist.client import Increment
from kvtwist.client.queues.claiming.job_writes import JobWrites
from kvtwist.client.queues.model.metadata import LOST
from kvtwist.client.queues.working.handlers import Running
from kvtwist.client.queues.working.worker import checked_options, local_worker
from kvtwist.errors import (
    DiskFull,
    Forbidden,
    JobFailed,
    LockLost,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
)
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated, start

ONCE = {"attempts_max": 1, "strict_attempts": False}


class OnceCase(QueueCase):
    def setUp(self):
        super().setUp()
        self.jobs = self.kv.queue("q", **ONCE)

    async def assert_done(self, **contents):
        self.assertEqual(await self.contents(), contents)


class StopTests(OnceCase):
    @simulated
    async def test_stops_and_outages_do_not_count(self):
        await self.jobs.put("a")
        errors = SystemExit(), KeyboardInterrupt(), CancelledError(), Unavailable(), DiskFull()
        for error, attempt in zip(errors, (1, 2, 3, 4, 4), strict=True):
            with contextlib.suppress(type(error)):
                async with self.jobs.take() as job:
                    self.assertEqual(job.attempt, attempt)
                    raise error
        async with self.jobs.take() as job:
            await job.release(3)
        self.assertEqual(await self.drain(self.jobs, 2), [])
        self.assertEqual(await self.drain(self.jobs, 2), [b"a"])
        await self.assert_done()

    @simulated
    async def test_a_stop_does_not_wait_for_an_outage(self):
        await self.jobs.put("a")
        taking = self.jobs.take()
        await taking.take()
        await self.sleep(0)
        with self.cut_off(self.kv):
            began = self.now
            await taking.abandon(KeyboardInterrupt())
            self.assertLess(self.now - began, 2)
        async with self.other.queue("q", **ONCE).take(wait_seconds=15) as job:
            self.assertEqual(job.attempt, 2)

    @simulated
    async def test_a_stop_during_a_claim_leaves_no_trace(self):
        await self.jobs.put("a")
        for is_work in (True, False):
            client, batches = self.new_client(), self.calls("batch")
            jobs = client.queue("q")
            taking = jobs.take()
            waiting = jobs.work(self.fail, grace_seconds=0) if is_work else taking.take()
            while not batches:
                await self.sleep(0.0001)
            waiting.addErrback(lambda _: None).cancel()
            await (waiting if is_work else taking.abandon(KeyboardInterrupt()))
            await client.close()
            await self.sleep(1)
            self.assertEqual(
                [(e.state, e.attempts) for e in await self.jobs.list()], [("waiting", 0)]
            )

    @simulated
    async def test_a_dead_letter_has_its_story(self):
        await self.jobs.put("a")
        with contextlib.suppress(ConnectionError):
            async with self.jobs.take():
                began = self.now
                await self.sleep(2)
                raise ConnectionError("no mail\x1b \ud800" + "x" * 5000)
        (metadata,) = await self.stored_metadata()
        self.assertRegex(
            metadata.error, r"^ConnectionError: no mail\x1b .*x\.\.\. \(at .*\.py:\d+\)$"
        )
        self.assertEqual((metadata.buried_after, len(metadata.worker.split())), (1, 3))
        self.assertEqual(
            [round(e - began) for e in (metadata.started_at, metadata.failed_at)], [0, 2]
        )

    @simulated
    async def test_backoff(self):
        jobs, times = self.kv.queue("q", backoff=[3, 7], jitter=0), []
        await jobs.put("a")
        for _ in range(4):
            with contextlib.suppress(ValueError):
                async with jobs.take():
                    times.append(self.now)
                    raise ValueError
        self.assertEqual([int(each - times[0]) for each in times], [0, 3, 10, 17])


class OutageTests(OnceCase):
    @simulated
    async def test_a_lock_that_an_outage_ends_does_not_count(self):
        await self.jobs.put("a")
        with self.assertRaises(LockLost):
            async with self.jobs.take(), self.kv.lock("l", ttl_seconds=2, on_lost=list):
                await self.sleep(0)
                with self.cut_off(self.kv):
                    await self.sleep(3)
        self.assertEqual(await self.drain(self.jobs, 10), [b"a"])

    @simulated
    async def test_done_without_an_answer_is_not_undone_by_a_close(self):
        await self.jobs.put("a")
        job = await self.jobs.take().take()
        await self.sleep(0)
        with self.cut_off(self.kv, one_way=True):
            doing = job.done(Increment("{q}n"))
            await self.sleep(70)
            self.kv.close()
            with self.assertRaises(OutcomeUnknown):
                await doing
        await self.assert_done(**{"{q}n": "1"})

    def lose_an_answer(self, *later_errors):
        """A job's write commits without an answer, and the tries after it raise these errors."""
        commit, errors = JobWrites._commit, []

        async def unanswered(*arguments):
            if errors:
                raise errors.pop(0)
            await commit(*arguments)
            errors.extend(later_errors)
            raise OutcomeUnknown("no answer")

        self.patch(JobWrites, "_commit", unanswered)

    @simulated
    async def test_a_refusal_after_a_lost_answer_is_not_certain(self):
        await self.jobs.put("a")
        job = await self.jobs.take().take()
        self.lose_an_answer(Forbidden("the certificate is revoked"))
        with self.assertRaises(OutcomeUnknown):
            await job.done(Increment("{q}n"))
        await self.assert_done(**{"{q}n": "1"})

    @simulated
    async def test_a_job_that_may_be_done_is_not_announced_as_failed(self):
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=True)
        await jobs.put("a")
        job = await jobs.take().take()
        self.lose_an_answer(Forbidden("the certificate is revoked"))
        with self.assertRaises(OutcomeUnknown) as raised:
            await job.done()
        self.assertFalse(job._attempt.is_last_failure(raised.exception))

    @simulated
    async def test_too_large_stays_certain_after_a_lost_answer(self):
        await self.jobs.put("a")
        job = await self.jobs.take().take()
        self.lose_an_answer(TooLarge("over the limit"))
        with self.assertRaises(TooLarge):
            await job.done()

    @simulated
    async def test_a_dead_lettered_job_fails_without_an_answer(self):
        await self.jobs.put("a")
        job = await self.jobs.take(ttl_seconds=2).take()
        await self.sleep(0)
        with self.cut_off(self.kv):
            await self.drain(self.other.queue("q", attempts_max=1, strict_attempts=True), 4)
        self.lose_an_answer()
        with self.assertRaises(OutcomeUnknown):
            await job.fail("too late")
        self.assertEqual([each.error for each in await self.stored_metadata()], ["too late"])

    @simulated
    async def test_done_outlasts_an_outage(self):
        for seconds in (12, 100):
            await self.jobs.put("a")
            async with self.jobs.take(ttl_seconds=5, on_lost=self.fail) as job:
                self.cluster.crash(1)
                self.client._kv.reactor.callLater(seconds, self.cluster.start_node, 1)
                await job.done(Increment("n"))
        await self.assert_done(n="2")

    @simulated
    async def test_a_long_job_keeps_its_claim_through_an_outage(self):
        await self.jobs.put("a")
        lost = []
        async with self.jobs.take(ttl_seconds=10, on_lost=lambda: lost.append(1)) as job:
            self.cluster.crash(1)
            await self.sleep(20)
            self.cluster.start_node(1)
            self.assertEqual((await self.drain(self.other.queue("q"), 40), lost), ([], [1]))
            await self.kv.put("fenced", "", held=job)
        await self.assert_done(fenced="")

    @simulated
    async def test_a_stall_loses_nothing_without_a_contender(self):
        await self.jobs.put("a")
        async with self.jobs.take(ttl_seconds=2, on_lost=self.fail) as job:
            await self.sleep(0)
            with self.frozen(self.kv):
                await self.sleep(5)
            await self.sleep(5)
            job.check()
            self.assertEqual(await self.drain(self.other.queue("q")), [])
        await self.assert_done()

    @simulated
    async def test_a_stall_is_named(self):
        await self.jobs.put("a")
        job = await self.jobs.take(ttl_seconds=2).take()
        await self.sleep(0)
        with self.frozen(self.kv):
            self.assertEqual(await self.drain(self.other.queue("q"), 4), [b"a"])
        with self.assertRaisesRegex(LockLost, "did not run for at least .* left the queue"):
            await job.done()

    @simulated
    async def test_a_worker_that_was_cut_off_finishes_its_dead_lettered_job(self):
        for end in (lambda job: job.done(Increment("n")), lambda job: job.release()):
            await self.jobs.put("a")
            job = await self.jobs.take(ttl_seconds=2).take()
            await self.sleep(0)
            with self.cut_off(self.kv):
                await self.drain(self.other.queue("q", attempts_max=1, strict_attempts=True), 4)
                self.assertEqual(await self.other.queue("q").dead_letters.count(), 1)
            await end(job)
        self.assertEqual(await self.drain(self.jobs), [b"a"])
        await self.assert_done(n="1")

    @simulated
    async def test_a_claim_without_an_answer_is_no_attempt(self):
        for ttl_seconds in (3, 60):
            await self.jobs.put("a")
            taking = self.jobs.take(ttl_seconds=ttl_seconds, wait_seconds=20)
            batches, waiting = self.calls("batch"), taking.take()
            while not batches:
                await self.sleep(0.0001)
            with self.cut_off(self.kv, one_way=True):
                await self.sleep(7)
                self.assertEqual([each.attempt for each in await self.stored_metadata()], [1])
            self.assertEqual((await waiting).attempt, 1)
            await taking.finish()
        await self.assert_done()


class CrashTests(QueueCase):
    async def crashes(self, run, restarts=30):
        """Restart a process until the queue is empty. Returns how often it died."""
        for number in range(restarts):
            client, died = self.new_client(), Deferred()

            async def handle(job, client=client, died=died):
                await self.sleep(0.5 if job.value == b"poison" else 2)
                if job.value == b"poison":
                    self.kill(client)
                    died.callback(None)
                if died.called:
                    await Deferred()
                await job.done(Increment("n"))

            run(client.queue("q", attempts_max=self.attempts_max, strict_attempts=False), handle)
            while not died.called:
                await self.sleep(1)
                if not await self.jobs.count():
                    return number
        raise AssertionError("it crashes for ever")

    async def check(self, run):
        for self.attempts_max, crashes in ((1, 3), (5, 7)):
            for value in ("a", "b", "c", "poison", "d", "e", "f", "g"):
                await self.jobs.put(value)
            self.assertEqual(await self.crashes(run), crashes)
            self.assertEqual([each.error for each in await self.stored_metadata()], [LOST])
            self.assertEqual(await self.drain(self.jobs.dead_letters), [b"poison"])
            self.assertEqual(await self.contents(), {"n": "7"})
            await self.kv.delete("n")
            for client in [*self.hosts][2:]:
                if client._kv.reactor.is_alive:
                    self.kill(client)

    @simulated
    async def test_a_poison_job_under_work(self):
        await self.check(lambda jobs, handle: jobs.work(handle, concurrency=8, ttl_seconds=2))

    @simulated
    async def test_a_poison_job_in_loops(self):
        async def loop(jobs, handle):
            while True:
                async with jobs.take(ttl_seconds=2) as job:
                    await handle(job)

        await self.check(lambda jobs, handle: [start(loop(jobs, handle)) for _ in range(8)])

    @simulated
    async def test_the_first_two_crashes_of_a_lone_job_are_free(self):
        self.attempts_max = 1
        await self.jobs.put("poison")
        self.assertEqual(await self.crashes(lambda jobs, run: jobs.work(run, ttl_seconds=2)), 3)
        self.assertEqual(await self.drain(self.jobs.dead_letters), [b"poison"])

    @simulated
    async def test_the_first_two_crashes_of_a_child_are_free(self):
        lenient = {"attempts_max": 1, "strict_attempts": False}
        for options, error, is_child, wanted in (
            (lenient, ChildProcessError, True, 3),
            ({"attempts_max": 3, "backoff": 0}, ChildProcessError, True, 5),
            ({"attempts_max": 1}, ChildProcessError, True, 1),
            (lenient, ChildProcessError, False, 1),
            (lenient, ValueError, True, 1),
        ):

            def run(_, error=error, is_child=is_child):
                return Running(fail(error()), list, is_child=is_child)

            job_id, source = await self.jobs.put("poison"), self.kv.queue("q", **options)._source
            working = local_worker(source, checked_options(run, 1, 30, None, 0, False), run).run()
            with self.assertRaises(JobFailed):
                await self.jobs.wait(job_id)
            await self.stop(working)
            self.assertEqual((await self.jobs.show(job_id)).attempts, wanted)
            self.flushLoggedErrors(error)

    @simulated
    async def test_a_neighbour_that_begins_later(self):
        client = self.new_client()
        for name in ("q", "other"):
            await self.kv.queue(name).put("a")
            await client.queue(name).take(ttl_seconds=1).take()
        await self.sleep(0)
        self.kill(client)
        self.assertEqual(await self.drain(self.kv.queue("q", **ONCE), 3), [b"a"])

    @simulated
    async def test_a_neighbour_that_begins_during_done(self):
        """It cannot wait for a change of the first job's metadata, which that ``done`` may lock."""
        client = self.new_client()
        first, second = (client.queue(name).take(ttl_seconds=1).take() for name in ("q", "other"))
        second.addCallback(lambda _: self.kill(client))
        await self.kv.queue("q").put("a")
        job = await first
        self.patch(job._attempt, "_write", lambda *_: Deferred())
        self.patch(job._attempt, "set_alone", lambda _: succeed(None))  # it waits for the lock
        job.done(Increment("elsewhere"))
        await self.kv.queue("other").put("poison")
        await second
        self.assertEqual(await self.drain(self.kv.queue("q", **ONCE), 3), [b"a"])

    @simulated
    async def test_a_suspect_does_not_wait_for_ever(self):
        """Not for the job in whose block it is taken, and no job in its own block for it."""
        jobs, inner = self.kv.queue("q"), self.kv.queue("inner")
        await jobs.put("suspect")
        for _ in range(2):
            client = self.new_client()
            await client.queue("q").take(ttl_seconds=1).take()
            await self.sleep(0)
            self.kill(client)
        for _ in range(2):
            await inner.put("")
        async with inner.take(), jobs.take() as job, inner.take(wait_seconds=0):
            self.assertEqual(job.attempt, 3)
        self.assertEqual(await self.contents(), {})
