"""``work`` on a backlog: one log entry for each job, and the end of the queue."""

from twisted.internet.defer import Deferred, gatherResults

from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class BacklogTests(QueueCase):
    async def fill(self, count):
        for first in range(0, count, 50):
            await self.kv.batch(*(self.jobs.enqueue(str(n)) for n in range(count)[first:][:50]))

    def log_entries(self):
        return sum(each.raft.last_index for each in self.replicas().all().values())

    @simulated
    async def test_log_entries_for_each_job(self):
        for clients, concurrency, seconds, count in (
            (1, 1, 0, 100),
            (1, 1, 1.5, 100),
            (1, 8, 0, 200),
            (8, 1, 0, 1000),
            (1, 256, 0.1, 2000),
        ):
            await self.fill(count)
            before, seen = self.log_entries(), []

            def handle(job, seen=seen, seconds=seconds):
                seen.append(int(job.value))
                return self.sleep(seconds)

            queues = [self.new_client().queue("q") for _ in range(clients)]
            options = {"concurrency": concurrency, "until_empty": True}
            await gatherResults([each.work(handle, **options) for each in queues])
            self.assertEqual((sorted(seen), await self.contents()), ([*range(count)], {}))
            self.assertLessEqual(self.log_entries() - before, 1.25 * count, (clients, concurrency))

    @simulated
    async def test_each_job_runs_once_if_an_answer_is_lost(self):
        await self.fill(5)
        seen, second = [], Deferred()
        jobs = self.kv.queue("q", attempts_max=1, strict_attempts=True)
        working = jobs.work(
            lambda job: seen.append(job.value) or (len(seen) == 2 and second), until_empty=True
        )
        await self.sleep(0.5)
        with self.cut_off(self.kv, one_way=True):
            self.kv._kv.reactor.callLater(0, second.callback, None)
            await self.sleep(8)
        await working
        self.assertEqual((b"".join(seen), await self.contents()), (b"01234", {}))

    @simulated
    async def test_a_job_that_another_worker_has_is_not_removed(self):
        await self.fill(3)
        first = Deferred()
        working = self.jobs.work(lambda job: job.value == b"0" and first, until_empty=True)
        await self.sleep(0.2)
        await self.other.delete_many(key for key in await self.contents() if key.endswith("claim"))
        async with self.other.queue("q").take() as job:
            first.callback(None)
            await working
            self.assertEqual([each.id for each in await self.jobs.list()], [job.id])

    @simulated
    async def test_a_stop_at_any_moment_leaves_no_claim(self):
        await self.fill(100)
        jobs, seen = self.kv.queue("q", attempts_max=1, strict_attempts=True), []
        for number in range(20):
            working = jobs.work(seen.append)
            await self.sleep(0.0007 * number)
            await self.stop(working)
            self.assertEqual((await jobs.stats())[1:5], (100 - len(seen), 0, 0, 0))
        self.assertGreater(len(seen), 10)

    @simulated
    async def test_the_last_jobs_are_removed_at_once(self):
        for concurrency in (1, 8):
            await self.fill(30)
            seen = []
            working = self.new_client().queue("q").work(seen.append, concurrency=concurrency)
            while len(seen) < 30:
                await self.sleep(0.01)
            await self.sleep(0.05)
            self.assertEqual(await self.jobs.count(), 0)
            await self.stop(working)

    @simulated
    async def test_until_empty_finds_a_job_that_a_wrong_clock_has_placed(self):
        await gatherResults([self.jobs.put("", delay_seconds=500) for _ in range(400)])
        self.cluster.wall_errors[1] = 7200
        await self.other.queue("q").put("a")
        self.cluster.wall_errors[1], seen = 0, []
        await self.jobs.work(seen.append, until_empty=True)
        self.assertEqual([each.value for each in seen], [b"a"])

    @simulated
    async def test_a_crash_of_a_lone_worker_would_not_count(self):
        await self.fill(5)
        self.jobs.work(lambda job: job.value == b"3" and Deferred())
        await self.sleep(1)
        self.assertEqual([each.is_alone for each in await self.stored_metadata()], [False])

    @simulated
    async def test_until_empty_runs_what_handlers_put_but_no_delayed_job(self):
        async def handle(job):
            await self.sleep(2)
            if job.value == b"parent":
                await self.jobs.wait(await self.jobs.put("child"))
                await job.done(self.jobs.enqueue("next"))
            seen.append(job.value)

        await self.jobs.put("delayed", delay_seconds=500)
        for concurrency in (2, 8, 256):
            seen, began = [], self.now
            await self.jobs.put("parent")
            await self.jobs.work(handle, concurrency=concurrency, until_empty=True)
            self.assertEqual(seen, [b"child", b"parent", b"next"])
            self.assertLess(self.now - began, 7.5)
