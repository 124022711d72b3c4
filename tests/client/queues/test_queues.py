"""Putting, finding and taking jobs."""

import contextlib

from twisted.internet.defer import gatherResults

from kvtwist.client import Condition, Increment, Put
from kvtwist.client.queues.finding.finder import Finder
from kvtwist.client.queues.working import taking
from kvtwist.errors import ConditionsFailed, LockLost, QueueEmpty, Unavailable
from kvtwist.node.transactions.attempt import Attempt
from tests.client.kv.test_peek import leave_in_doubt
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated, start, together


class QueueTests(QueueCase):
    @simulated
    async def test_order_and_sizes(self):
        values = [b"", bytes(100_000), *(b"%d" % each for each in range(60))]
        await gatherResults([*map(self.jobs.put, values)])
        self.assertEqual(await self.jobs.count(), 62)
        self.assertEqual(await self.drain(self.jobs), values)
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_effects(self):
        """A job whose effects have failed is not done, even if the worker ignores that."""
        new = [Condition("order", 0)]
        job_id = await self.jobs.put("a", Put("order", "paid"), when=new)
        with self.assertRaises(ConditionsFailed):
            await self.jobs.put("b", when=new)
        async with self.jobs.take() as job:
            with self.assertRaises(ConditionsFailed):
                await job.done(Increment("sent"), when=new)
        async with self.jobs.take() as job:
            self.assertEqual((job.id, job.attempt), (job_id, 2))
            self.assertEqual(await job.done(Increment("sent")), (1,))
            self.assertRaises(RuntimeError, job.done)
        self.assertEqual(await self.contents(), {"order": "paid", "sent": "1"})

    @simulated
    async def test_the_cluster_fences_a_late_worker(self):
        await self.jobs.put("a")
        first = await self.jobs.take().take()
        await self.other.delete_many(key for key in await self.contents() if key.endswith("claim"))
        async with self.other.queue("q").take() as second:
            with self.assertRaises(LockLost):
                await first.done(Increment("sent"))
            await second.done(Increment("sent"))
        self.assertEqual(await self.contents(), {"sent": "1"})

    @simulated
    async def test_delays(self):
        began = self.now
        await self.jobs.put("late", delay_seconds=20)
        await self.jobs.put("soon", delay_seconds=5)
        async with self.jobs.take() as job:
            self.assertEqual((job.value, (self.now - began) // 2.5), (b"soon", 2))
            await job.retry(30)
        for wanted in ((b"late", 1, 8), (b"soon", 2, 14)):
            async with self.jobs.take() as job:
                self.assertEqual((job.value, job.attempt, (self.now - began) // 2.5), wanted)

    @simulated
    async def test_a_failing_job_steps_back(self):
        jobs, began, seen = self.kv.queue("q"), self.now, []
        await gatherResults([jobs.put("bad"), jobs.put("good")])
        for _ in range(6):
            with contextlib.suppress(ValueError):
                async with jobs.take() as job:
                    seen.append(job.value)
                    await self.sleep(0.15)
                    job.value.index(b"good")
        self.assertEqual(seen, [b"bad", b"good", *[b"bad"] * 4])
        self.assertGreater(self.now - began, 1 + 2 + 4)

    @simulated
    async def test_dead_letters(self):
        await self.jobs.put("raises")
        for _ in range(2):
            with self.assertRaises(ValueError):
                async with self.jobs.take():
                    raise ValueError
        await self.jobs.put("kills")
        for _ in range(4):
            client = self.new_client()
            await client.queue("q").take(ttl_seconds=1).take()
            await self.sleep(0)
            self.kill(client)
        self.assertEqual(await self.drain(self.jobs, 3), [])
        self.assertEqual(await self.drain(self.jobs.dead_letters), [b"raises", b"kills"])
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_a_job_comes_back_under_a_backlog(self):
        await gatherResults([self.jobs.put(str(each)) for each in range(100)])
        await self.other.queue("q").take(ttl_seconds=1).take()
        await self.sleep(0)
        self.kill(self.other)
        attempts = []
        for _ in range(25):
            async with self.jobs.take() as job:
                attempts.append(job.attempt)
                await self.sleep(0.2)
        self.assertIn(2, attempts)

    @simulated
    async def test_workers_do_not_race_for_the_head(self):
        await gatherResults([self.jobs.put(str(each)) for each in range(1000)])
        batches = self.calls("batch")
        taken = await together(self.drain(self.new_client().queue("q"), 1) for _ in range(8))
        self.assertEqual(sorted(int(each) for part in taken for each in part), [*range(1000)])
        self.assertLess(len(batches), 2200)

    @simulated
    async def test_idle_workers(self):
        """They do not poll. Each gets a job, although the others keep theirs."""
        clients = [self.new_client() for _ in range(8)]
        taking = [each.queue("q").take().take() for each in clients * 32]
        await self.sleep(1)
        scans = self.scans()
        await self.sleep(40)
        self.assertEqual(scans, [])
        for count in (1, 2, 3, 250):
            await gatherResults([self.jobs.put("") for _ in range(count)])
            await self.sleep(1 + count / 100)
            self.assertEqual(sum(each.called for each in taking), await self.jobs.count())

    @simulated
    async def test_delayed_jobs_are_not_scanned(self):
        await gatherResults([self.jobs.put("", delay_seconds=99) for _ in range(100)])
        await self.jobs.put("now")
        scans = self.scans()
        self.assertEqual((await self.drain(self.jobs), len(scans)), ([b"now"], 3))

    @simulated
    async def test_a_timeout_costs_no_scan(self):
        with self.assertRaises(QueueEmpty):
            await self.jobs.take(wait_seconds=1).take()
        scans = self.scans()
        await together(self.drain(self.jobs, 1) for _ in range(8))
        for _ in range(5):
            await self.drain(self.jobs, 1)
        self.assertEqual(scans, [])

    @simulated
    async def test_an_outage_is_no_empty_queue(self):
        await self.drain(self.jobs, 1)
        with self.cut_off(self.kv):
            takes = [self.jobs.take(wait_seconds=1).take() for _ in range(3)]
            for each in takes:
                with self.assertRaises(Unavailable):
                    await each

    @simulated
    async def test_a_job_wakes_few_idle_workers(self):
        turns, costs = self.spied(Finder, "_take_turn"), []
        for name, count in (("few", 4), ("many", 100)):
            queues = [self.new_client().queue(name) for _ in range(count)]
            working = [each.work(lambda _: self.sleep(0.05)) for each in queues]
            await self.sleep(1)
            scans, before = self.scans(), len(turns)
            for _ in range(20):
                await self.kv.queue(name).put("")
                await self.sleep(0.5)
            costs.append(len(scans) + len(turns) - before)
            self.assertEqual(await self.kv.queue(name).count(), 0)
            await self.stop(*working)
        self.assertLess(costs[1], 1.5 * costs[0])

    @simulated
    async def test_losers_step_back(self):
        """Jobs overlap, so several workers are woken. They must not all stay awake."""
        for disk in self.cluster.disks.values():
            disk.slow_seconds = 0.008
        working = [self.new_client().queue("q").work(lambda _: None) for _ in range(64)]
        await self.sleep(1)
        claims = self.spied(taking, "_claim")
        for _ in range(50):
            await gatherResults([self.jobs.put("") for _ in range(3)])
            await self.sleep(0.02)
        await self.sleep(1)
        await self.stop(*working)
        self.assertEqual(await self.jobs.count(), 0)
        self.assertLess(len(claims), 5 * 150)

    @simulated
    async def test_bursts_start_at_once(self):
        """Also those that come due, and long after earlier collisions."""
        began = []

        def handle(_):
            began.append(self.now)
            return self.sleep(3)

        working = [self.new_client().queue("q").work(handle, concurrency=8) for _ in range(3)]
        for delay in (0, 5, 0, 5):
            await self.sleep(20)
            due, began[:] = self.now + delay, []
            await gatherResults([self.jobs.put("", delay_seconds=delay) for _ in range(23)])
            await self.sleep(delay + 2.5)
            self.assertEqual(len(began), 23)
            self.assertLess(began[-1] - due, 0.3)
        await self.stop(*working)

    @simulated
    async def test_more_workers_do_more(self):
        """Each `done` is a transaction, whose locks lie among the jobs."""
        done = []

        def handle(job):
            return job.done(Increment("sent"))

        for name, count in (("q8", 8), ("q", 64)):
            jobs = self.kv.queue(name)
            await gatherResults([jobs.put("") for _ in range(count * 20)])
            queues = [self.new_client().queue(name) for _ in range(count)]
            began, working = self.now, [each.work(handle) for each in queues]
            while not (sent := await self.kv.get("sent")) or int(sent.value) < count * 15:
                await self.sleep(0.01)
            done.append(count / (self.now - began))
            await self.stop(*working)
            await self.kv.delete("sent")
        self.assertGreater(done[1], 4 * done[0])

    @simulated
    async def test_a_transaction_in_doubt_holds_only_its_job(self):
        await self.jobs.put("done in doubt")
        job = await self.jobs.take(ttl_seconds=1).take()
        await self.jobs.put("late done in doubt")
        late = await self.jobs.take().take()
        await self.kv.delete(late._renewal.key)
        for each in (job, late):
            await leave_in_doubt(self, "q", each.done)
        await leave_in_doubt(self, "q", lambda far: self.jobs.put("put in doubt", far))
        jobs = self.other.queue("q")
        await gatherResults([jobs.put("a"), jobs.put("b")])
        await self.sleep(3)
        began = self.now
        self.assertEqual((await self.drain(jobs), await jobs.count()), ([b"a", b"b"], 2))
        self.assertLess(self.now - began, 2.5)

    @simulated
    async def test_a_put_that_is_still_locked_is_not_passed(self):
        """A put in a transaction is acknowledged before the queue's partition shows it."""
        decide = Attempt._decide

        async def late(*arguments):
            await self.sleep(0.3)
            return await decide(*arguments)

        self.patch(Attempt, "_decide", late)
        draining = start(self.drain(self.other.queue("q"), 2))
        await self.sleep(1)
        self.jobs.put("a", Increment("sent"))
        await self.sleep(0.1)
        await self.jobs.put("b")
        self.assertEqual(await draining, [b"a", b"b"])
        self.jobs.put("c", Increment("sent"))
        await self.sleep(0.1)
        self.assertEqual(await self.drain(self.jobs), [b"c"])

    @simulated
    async def test_slow_jobs_keep_their_runs(self):
        await gatherResults([self.jobs.put("") for _ in range(600)])
        claims, scans, seen = self.spied(taking, "_claim"), self.scans(), []
        queues = [self.new_client().queue("q") for _ in range(8)]
        working = [each.work(lambda _: seen.append(1) or self.sleep(0.3)) for each in queues]
        await self.sleep(15)
        await self.stop(*working)
        self.assertLess(len(claims), 1.5 * len(seen))
        self.assertLess(len(scans), 0.7 * len(seen))

    @simulated
    async def test_errors_and_names(self):
        with self.assertRaisesRegex(TypeError, "put.*delay_seconds"):
            self.jobs.put("a", 5)
        for wrong in ("", "x" * 201, b"x", 7):
            self.assertRaises((TypeError, ValueError), self.jobs.put, "a", id=wrong)
        for wrong in ([], "1", [1, None], lambda _: 1, float("nan")):
            self.assertRaises((TypeError, ValueError), self.kv.queue, "q", backoff=wrong)
        await self.jobs.put("abc", id="order-7")
        async with self.jobs.take() as job:
            self.assertEqual(repr(job), "<Job 'order-7', attempt 1, 3 bytes>")
        self.assertIn("app:q", repr(self.kv.with_prefix("app:").queue("q")))

    @simulated
    async def test_foreign_keys_stop_nothing(self):
        await self.jobs.put("a")
        (key,) = (each for each in await self.contents() if each.endswith(":job"))
        junk = {key[:-3] + "note": '{"attempt":"x","counted":[]', key + "s": "", key: "many"}
        await self.kv.put_many(junk)
        self.assertEqual(await self.drain(self.jobs), [b"a"])

    @simulated
    async def test_metadata_without_a_job_is_removed(self):
        await self.jobs.put("a", delay_seconds=1)
        await self.kv.delete_many(k for k in await self.contents() if not k.endswith(":note"))
        self.assertEqual((await self.drain(self.jobs), await self.contents()), ([], {}))
