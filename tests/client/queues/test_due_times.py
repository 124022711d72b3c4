"""A job is due at a time, by the cluster's clocks."""

from itertools import combinations

from twisted.internet.defer import gatherResults

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.finding import finder
from kvtwist.client.queues.model.layout import TIMED, Layout, sort_key_of
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated, start, together

LAYOUT = Layout(b"q:kvtwist-queue{q}:")


class ClockCase(QueueCase):
    def setUp(self):
        super().setUp()
        self.errors, real = {}, KV.wall_seconds
        self.patch(KV, "wall_seconds", lambda c: real(c) + self.errors.get(c.reactor, 0))

    def queue_at(self, error_seconds):
        client = self.new_client()
        self.errors[client._kv.reactor] = error_seconds
        return client.queue("q")

    async def taken_after(self, jobs, began):
        async with jobs.take():
            return self.now - began


class DueTests(ClockCase):
    @simulated
    async def test_wrong_clocks(self):
        for producer, worker in ((0, 3600), (0, -3), (3600, 0), (-3, 0), (-3, 3600)):
            began = self.now
            await self.queue_at(producer).put("", delay_seconds=10)
            seconds = await self.taken_after(self.queue_at(worker), began)
            self.assertTrue(10 <= seconds < 10.2, (producer, worker, seconds))

    @simulated
    async def test_a_producer_that_is_ahead_is_not_hidden(self):
        await self.jobs.put("later", delay_seconds=100)
        await self.queue_at(3600).put("now")
        self.assertEqual(await self.drain(self.jobs), [b"now"])

    @simulated
    async def test_downtime_does_not_postpone(self):
        began = self.now
        for seconds in (20, 60):
            await self.jobs.put("", delay_seconds=seconds)
        taking = together(self.taken_after(self.other.queue("q"), began) for _ in range(2))
        await self.sleep(1)
        self.cluster.crash(1)
        await self.sleep(40)
        self.cluster.start_node(1)
        overdue, later = sorted(await taking)
        self.assertTrue(41 < overdue < 47 and 60 <= later < 60.2, (overdue, later))

    @simulated
    async def test_no_key_can_be_lost_so_that_it_is_early(self):
        await self.jobs.put("", delay_seconds=500)
        keys = await self.contents()
        for count in range(1, len(keys)):
            for some in combinations(keys, count):
                await self.kv.delete_many(keys)
                await self.kv.put_many({key: keys[key] for key in some})
                self.assertEqual(await self.drain(self.jobs), [], some)

    @simulated
    async def test_a_copy_without_ttls_runs(self):
        began = self.now
        await self.jobs.put("", delay_seconds=5)
        await self.kv.put_many(await self.contents())
        self.assertEqual(int(await self.taken_after(self.jobs, began)), 5)

    @simulated
    async def test_the_delay_of_a_job_without_metadata_is_its_ttl(self):
        """Its producer's clock was behind, and its sort key happens to look timed."""
        began, sort_key = self.now, sort_key_of(TIMED, b"01")
        await self.kv.put(LAYOUT.key(sort_key, b"claim"), "", ttl_seconds=5)
        await self.kv.put_many({LAYOUT.key(sort_key, b"job"): "0", LAYOUT.data(b"01"): ""})
        self.assertEqual(int(await self.taken_after(self.jobs, began)), 5)


class StepTests(ClockCase):
    """Clocks that are wrong only for a while."""

    async def put_delayed(self, count):
        await gatherResults([self.jobs.put("later", delay_seconds=1800) for _ in range(count)])

    @simulated
    async def test_a_producer_is_corrected(self):
        await self.put_delayed(1)
        jobs = self.queue_at(-7200)
        await jobs.put("first")
        self.errors.clear()
        await jobs.put("second", id="x")
        self.assertApproximates((await jobs.show("x")).due_at, self.now, 0.1)
        self.assertEqual(await self.drain(self.jobs), [b"first", b"second"])

    @simulated
    async def test_all_clocks_step_forward(self):
        await self.jobs.put("", delay_seconds=3600)
        taking = start(self.taken_after(self.queue_at(0), self.now))
        await self.sleep(1)
        self.cluster.wall_errors[1] = 8 * 3600
        self.assertLess(await taking, 45)

    @simulated
    async def test_all_clocks_step_back(self):
        """For a new job and a retried one. Each worker starts after the step."""
        began, self.cluster.wall_errors[1] = self.now, 7200
        await self.jobs.put("", delay_seconds=3)
        self.cluster.wall_errors[1] = 3600
        async with self.queue_at(0).take() as job:
            self.assertEqual(int(self.now - began), 3)
            began = self.now
            await job.retry(5)
        self.cluster.wall_errors[1] = 0
        self.assertEqual(int(await self.taken_after(self.queue_at(0), began)), 5)

    @simulated
    async def test_a_step_that_is_shorter_than_the_delay(self):
        """The job also comes back when its worker dies."""
        began, self.cluster.wall_errors[1] = self.now, 50
        await self.jobs.put("", delay_seconds=60)
        self.cluster.wall_errors[1] = 0
        await self.other.queue("q").take(ttl_seconds=2).take()
        self.kill(self.other)
        self.assertEqual(int(await self.taken_after(self.jobs, began)), 62)

    @simulated
    async def test_a_dead_letter_does_not_wait_for_its_wrong_due_time(self):
        began, self.cluster.wall_errors[1] = self.now, 50
        await self.jobs.put("v", delay_seconds=60)
        self.cluster.wall_errors[1] = 0
        async with self.other.queue("q", attempts_max=1).take() as job:
            await job.retry()
        self.assertEqual(int(await self.taken_after(self.jobs.dead_letters, began)), 60)

    @simulated
    async def test_clocks_are_wrong_only_at_a_release(self):
        await self.jobs.put("", id="x")
        async with self.jobs.take() as job:
            await self.sleep(2)
            self.cluster.wall_errors[1] = 3600
            await job.release(3)
        self.cluster.wall_errors[1] = 0
        await self.sleep(4)
        self.assertEqual((await self.jobs.show("x")).state, "waiting")
        self.assertEqual(await self.drain(self.jobs), [b""])

    @simulated
    async def test_a_reading_from_before_a_step_makes_no_job_early(self):
        self.cluster.wall_errors[1] = 3600
        await self.drain(self.jobs, 1)
        began, self.cluster.wall_errors[1] = self.now, 0
        await self.queue_at(0).put("", delay_seconds=5)
        self.assertEqual(int(await self.taken_after(self.jobs, began)), 5)

    @simulated
    async def test_jobs_behind_pages_of_delayed_ones(self):
        self.patch(finder, "PAGE_KEYS", 60)
        await self.put_delayed(60)
        self.cluster.wall_errors[1], jobs = 7200, self.queue_at(0)
        await gatherResults([jobs.put("now") for _ in range(70)])
        self.cluster.wall_errors[1], began = 0, self.now
        for _ in range(70):
            async with self.jobs.take() as job:
                self.assertEqual(job.value, b"now")
                await self.sleep(0.05)
        self.assertLess(self.now - began, 50)
        scans = self.scans()
        self.assertEqual(await self.drain(self.jobs, 65), [])
        self.assertLess(len(scans), 12)


class DisagreementTests(ClockCase):
    size = 3

    @simulated
    async def test_no_majority_outvotes_a_wrong_clock(self):
        self.cluster.crash(3)
        await self.sleep(3)
        for error_seconds in (86_400, -86_400):
            self.cluster.wall_errors[2], began, jobs = error_seconds, self.now, self.queue_at(0)
            self.errors[jobs._source.kv.reactor] = began - jobs._source.kv.seconds() + 5
            job = await jobs.show(await jobs.put("", delay_seconds=3))
            self.assertApproximates(job.due_at, began + 3, 6)
            self.assertTrue(3 <= await self.taken_after(jobs, began) < 5)
