"""``cancel_all``: its cost, and what it does beside producers, workers and itself."""

from functools import partial

from twisted.internet.defer import CancelledError, Deferred, fail, gatherResults

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.managing import retry_and_cancel
from kvtwist.client.queues.queue import cancel_all
from kvtwist.errors import LockLost, OutcomeUnknown, TooLarge, Unavailable
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated, start
from tests.late_refusals import after_no_answer


class CancelAllTests(QueueCase):
    async def fill(self, count, jobs=None):
        jobs, ids = jobs or self.jobs, []
        for first in range(0, count, 50):
            ids += await self.kv.batch(*(jobs.enqueue("v") for _ in range(count)[first:][:50]))
        return ids

    def log_entries(self):
        return sum(each.raft.last_index for each in self.replicas().all().values())

    def before_first_write(self, action):
        """The batches of `kv` wait until *action* has run, so the listing is out of date."""
        batch, waiting, is_open = KV.batch, [], []

        async def act():
            await action()
            is_open.append(True)
            for each in waiting:
                each.callback(None)

        def held_back(kv, *operations, **options):
            if is_open or kv.links is not self.kv._kv.links:
                return batch(kv, *operations, **options)
            waiting.append(Deferred().addCallback(lambda _: batch(kv, *operations, **options)))
            if len(waiting) == 1:
                start(act())
            return waiting[-1]

        self.patch(KV, "batch", held_back)

    @simulated
    async def test_cost(self):
        await self.fill(360)
        before, reads = self.log_entries(), [self.calls(name) for name in ("peek", "get", "scan")]
        self.assertEqual(await cancel_all(self.jobs), 360)
        self.assertLessEqual(self.log_entries() - before, 22)
        self.assertLessEqual(sum(map(len, reads)), 3)
        self.assertEqual(await self.unmarked(), {})

    @simulated
    async def test_large_values_make_small_batches(self):
        jobs = self.kv.with_prefix("app:").queue("q")
        self.patch(retry_and_cancel, "BATCH_BYTES", 1000)
        for size in (1000, 600, 600, 1, 1, 1):
            await jobs.put("v" * size)
        batches = self.calls("batch")
        self.assertEqual(await cancel_all(jobs), 6)
        values = [sum(b"}:data:" in each.key for each in deletes) for _, *deletes in batches]
        self.assertEqual(values, [1, 2, 3])

    @simulated
    async def test_the_sizes_are_not_needed(self):
        async def unavailable(*_, **__):
            yield await fail(Unavailable("a transaction has locked a key"))

        await self.fill(3)
        self.patch(KV, "scan", unavailable)
        self.assertEqual(await cancel_all(self.jobs), 3)

    @simulated
    async def test_no_key_of_a_job_stays(self):
        jobs = self.kv.queue("q", attempts_max=1)
        await jobs.put("v", id="again")
        await (await jobs.take().take()).done(result="earlier")
        for job_id in (None, "dead"):
            await jobs.put("v", id=job_id)
        await jobs.work(lambda _: 1 / 0, until_empty=True)
        self.flushLoggedErrors()
        await jobs.put("v", id="again")
        running = await jobs.take().take()
        await running.progress("half")
        for number in range(20):
            await jobs.put("v", id=f"job-{number}", delay_seconds=100)
        await self.sleep(1)
        kinds = {key.partition("}:")[2].partition(":")[0] for key in await self.contents()}
        self.assertEqual(kinds, {"data", "open", "dead", "due", "result", "progress"})
        self.assertEqual((await cancel_all(jobs), await self.unmarked()), (23, {}))
        with self.assertRaises(LockLost):
            await running.done()

    @simulated
    async def test_only_moved_jobs_are_searched(self):
        jobs, theirs = (each.with_prefix("app:") for each in (self.kv, self.other))
        jobs, theirs = jobs.queue("q"), theirs.queue("q", attempts_max=1)
        ids = await self.fill(40, jobs)
        delayed = await jobs.put("v", delay_seconds=100)

        async def work():
            await (await theirs.take().take()).done()
            with self.assertRaises(ValueError):
                async with theirs.take():
                    raise ValueError
            await theirs.take().take()
            await theirs.retry(delayed)

        self.before_first_write(work)
        searched = self.spied(retry_and_cancel, "cancel")
        self.assertEqual((await cancel_all(jobs), await self.unmarked()), (40, {}))
        self.assertEqual(sorted(each.decode() for _, each in searched), [ids[1], delayed])

    @simulated
    async def test_beside_workers_that_fail_and_finish_jobs(self):
        ids, failed = await self.fill(300), []
        theirs = self.other.queue("q", attempts_max=2)

        def handle(job):
            if ids.index(job.id) % 2:
                failed.append(job.id)
                raise ValueError
            return job.done(result="")

        working = theirs.work(handle, concurrency=8)
        while not failed:
            await self.sleep(0.001)
        cancelled = await cancel_all(self.jobs)
        await self.stop(working)
        self.flushLoggedErrors()
        left = await self.unmarked()
        self.assertEqual([key for key in left if "}:result:" not in key], [])
        self.assertEqual(cancelled + len(left), 300)
        self.assertGreater(cancelled, 200)

    @simulated
    async def test_it_ends_beside_a_producer(self):
        old, new, theirs = await self.fill(100), [], self.other.queue("q")

        async def produce():
            while not cancelling.called:
                new.extend(await self.other.batch(*(theirs.enqueue("v") for _ in range(20))))

        cancelling = cancel_all(self.jobs)
        await start(produce())
        left = {each.id for each in await self.jobs.list(limit=10_000)}
        self.assertTrue(left and left.isdisjoint(old))
        self.assertEqual(await cancelling + len(left), len(old) + len(new))

    @simulated
    async def test_two_at_once_count_each_job_once(self):
        await self.fill(100)
        counts = await gatherResults([cancel_all(self.jobs), cancel_all(self.other.queue("q"))])
        self.assertEqual((sum(counts), await self.unmarked()), (100, {}))

    @simulated
    async def test_a_gateway_with_a_low_limit(self):
        await self.fill(40)
        batch, limit = KV.batch, 4

        def limited(kv, *operations, **options):
            if len(operations) > limit:
                return fail(TooLarge("the request is over etcd's --max-txn-ops"))
            return batch(kv, *operations, **options)

        self.patch(KV, "batch", limited)
        with self.assertRaises(TooLarge):
            await cancel_all(self.jobs)
        limit = 18
        self.assertEqual((await cancel_all(self.jobs), await self.unmarked()), (40, {}))

    async def dead_letter_beside_a_limit(self, count, refusal):
        """Make dead letters. Then a batch of over 18 operations gets ``refusal(send)``."""
        await self.fill(count)
        for _ in range(count):
            async with self.jobs.take() as job:
                await job.fail("no")
        batch = KV.batch

        def limited(kv, *operations, **options):
            send = partial(batch, kv, *operations, **options)
            return refusal(send) if len(operations) > 18 else send()

        self.patch(KV, "batch", limited)

    @simulated
    async def test_retry_all_halves_its_batches_too(self):
        errors = [after_no_answer(TooLarge("over the limit"))]
        await self.dead_letter_beside_a_limit(
            25, lambda _: fail(errors.pop() if errors else TooLarge(""))
        )
        self.assertEqual((await self.jobs.retry_all(), await self.jobs.count()), (25, 25))

    @simulated
    async def test_retry_all_reports_no_count_that_is_in_doubt(self):
        error = after_no_answer(TooLarge("over the limit"))
        await self.dead_letter_beside_a_limit(
            4, lambda send: send().addCallback(lambda _: fail(error))
        )
        with self.assertRaises(OutcomeUnknown):
            await self.jobs.retry_all()
        self.assertEqual(await self.jobs.count(), 4)

    @simulated
    async def test_a_lost_answer(self):
        await self.fill(1)
        batch = KV.batch

        def unanswered(*arguments, **options):
            return batch(*arguments, **options).addCallback(lambda _: fail(OutcomeUnknown("lost")))

        self.patch(KV, "batch", unanswered)
        with self.assertRaisesRegex(OutcomeUnknown, "at least 0 jobs were cancelled"):
            await cancel_all(self.jobs)

    @simulated
    async def test_an_interruption_stops_the_writes(self):
        await self.fill(200)
        batches, cancelling = self.calls("batch"), cancel_all(self.jobs)
        while not batches:
            await self.sleep(0.0001)
        sent = len(batches)
        cancelling.cancel()
        with self.assertRaises(CancelledError):
            await cancelling
        await self.sleep(1)
        self.assertEqual(len(batches), sent)
        self.assertGreater(await self.jobs.count(), 100)
