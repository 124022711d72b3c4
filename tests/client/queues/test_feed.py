"""A feed holds jobs of several queues, up to one limit."""

from unittest import mock

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.managing.retry_and_cancel import purge
from kvtwist.client.queues.working.feed import Feed, Supply, unisolated
from kvtwist.errors import Forbidden
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class Framework:
    """Takes what a feed delivers, and finishes each job after *seconds*, if that is given."""

    def __init__(self, kv: Client, limit, names="q", seconds=None):
        self.feed, self.held, self.seen, self.errors, self.peak = Feed(), [], [], [], 0
        self._kv, self._seconds = kv, seconds
        self.feed.set_limit(limit)
        sources = (unisolated(kv.queue(name, attempts_max=None)._source) for name in names)
        self.supplies = [Supply(each, self._deliver, self.errors.append) for each in sources]
        for each in self.supplies:
            self.feed.add(each)

    def _deliver(self, attempt):
        self.held.append(attempt)
        self.seen.append(attempt.value.decode())
        self.peak = max(self.peak, len(self.held))
        if self._seconds is not None:
            self._kv._kv.reactor.callLater(self._seconds, self.finish)

    def finish(self):
        self.feed.done(self.held.pop(0))

    def close(self):
        for each in self.supplies:
            self.feed.remove(each)
        return Deferred.fromCoroutine(self.feed.close())


class FeedTests(QueueCase):
    async def fill(self, count, name="q"):
        values, jobs = [f"{name}{n}" for n in range(count)], self.kv.queue(name)
        for first in range(0, count, 50):
            await self.kv.batch(*map(jobs.enqueue, values[first:][:50]))
        return values

    def log_entries(self):
        return sum(each.raft.last_index for each in self.replicas().all().values())

    def lines(self, kv):
        lines = []
        self.patch(kv._kv.links.log, "report", lambda *words: lines.append(" ".join(words)))
        return lines

    @simulated
    async def test_one_log_entry_for_each_job_of_a_backlog(self):
        for clients, limit, count in ((1, 1, 100), (1, 8, 300), (8, 4, 1000), (1, 256, 2000)):
            values, before = await self.fill(count), self.log_entries()
            workers = [Framework(self.new_client(), limit, seconds=0.05) for _ in range(clients)]
            await self.sleep(10)
            self.assertEqual(sorted(x for each in workers for x in each.seen), sorted(values))
            self.assertEqual(max(each.peak for each in workers), limit)
            # Contenders lose claims, and a burst of finished jobs outruns the scans.
            entries_max = count * (1.25 if clients * limit <= 8 else 1.5)
            self.assertLessEqual(self.log_entries() - before, entries_max, (clients, limit))
            for each in workers:
                await each.close()
            self.assertEqual(await self.contents(), {})

    @simulated
    async def test_slow_jobs_start_in_order(self):
        values, worker = await self.fill(8), Framework(self.kv, 1, seconds=3)
        await self.sleep(30)
        self.assertEqual(worker.seen, values)

    @simulated
    async def test_busy_queues_take_turns_and_an_idle_one_takes_no_room(self):
        for seconds in (0.1, 3):
            await self.fill(100, "a")
            await self.fill(100, "b")
            worker = Framework(self.kv, 1, "abc", seconds)
            await self.sleep(20.5 * seconds)
            turns = [each[0] for each in worker.seen]
            self.assertGreaterEqual(min(turns.count("a"), turns.count("b")), 7, turns)
            self.assertEqual(worker.peak, 1)
            worker._seconds = 0
            await self.sleep(10)
            await worker.close()

    @simulated
    async def test_a_full_worker_leaves_jobs_to_an_idle_one(self):
        idle = Framework(self.other, 1, "b")
        await self.sleep(1)
        busy = Framework(self.kv, 1, "ab")  # the node tells the latest waiter first
        await self.fill(1, "a")
        await self.sleep(1)
        await self.fill(1, "b")
        await self.sleep(1)
        self.assertEqual((busy.seen, idle.seen), (["a0"], ["b0"]))
        busy.finish()
        await self.fill(1, "a")
        await self.sleep(1)
        self.assertEqual(busy.seen, ["a0", "a0"])

    @simulated
    async def test_room_for_a_job_that_has_gone_is_free_again(self):
        await self.fill(2)
        worker = Framework(self.kv, 1)
        await self.sleep(10)
        other = Framework(self.other, 1)
        await self.sleep(10)
        worker.finish()
        await self.sleep(1)
        await self.jobs.put("new")
        await self.sleep(10)
        self.assertEqual((worker.seen, other.seen), (["q0", "new"], ["q1"]))

    @simulated
    async def test_a_job_that_cannot_be_finished_returns(self):
        await self.fill(2)
        lines, worker = self.lines(self.kv), Framework(self.kv, 2)
        await self.sleep(1)
        with mock.patch.object(KV, "batch", lambda *_, **__: fail(Forbidden("no"))):
            worker.finish()
            worker.feed.dead_letter(worker.held[0], "no")
            await self.sleep(1)
        await self.sleep(45)
        self.assertEqual("".join(lines).count("could not be finished"), 2)
        self.assertEqual(sorted(worker.seen), ["q0", "q0", "q1", "q1"])

    @simulated
    async def test_the_limit_changes(self):
        await self.fill(20)
        worker = Framework(self.kv, 2)
        for limit, finished, held in ((2, 0, 2), (5, 0, 5), (1, 3, 2), (1, 2, 1), (0, 0, 15)):
            worker.feed.set_limit(limit)
            for _ in range(finished):
                worker.finish()
            await self.sleep(0.5)
            self.assertEqual(len(worker.held), held)

    @simulated
    async def test_crashes_isolate_nothing_and_return_the_jobs_within_45_s(self):
        await self.fill(6)
        for _ in range(4):
            worker = Framework(kv := self.new_client(), 6)
            await self.sleep(45)
            self.assertEqual(len(worker.held), 6)
            self.kill(kv)

    @simulated
    async def test_a_held_job_is_never_delivered_again(self):
        await self.fill(1)
        first = Framework(self.kv, 1)
        await self.sleep(1)
        second = Framework(self.other, 1)
        await self.sleep(300)
        self.assertEqual((first.seen, second.seen), (["q0"], []))

    @simulated
    async def test_a_lost_claim_is_logged_and_its_job_stays_with_the_next_worker(self):
        await self.fill(1)
        lines, first = self.lines(self.kv), Framework(self.kv, 1)
        await self.sleep(1)
        second = Framework(self.other, 1)
        with self.frozen(self.kv):
            await self.sleep(45)
        await self.sleep(5)
        self.assertIn("has lost its claim", "".join(lines))
        await self.jobs.put("next")
        await self.sleep(0.1)
        first.finish()
        await self.sleep(1)
        self.assertEqual((first.seen, second.seen), (["q0", "next"], ["q0"]))
        self.assertEqual((await self.jobs.stats()).running, 2)

    @simulated
    async def test_an_outage(self):
        values, lines = await self.fill(30), self.lines(self.kv)
        worker = Framework(self.kv, 4, seconds=1)
        await self.sleep(1.5)
        with self.cut_off(self.kv):
            await self.sleep(20)
        await self.sleep(60)
        self.assertEqual((sorted(worker.seen), worker.errors), (sorted(values), []))
        self.assertEqual(await self.contents(), {})
        self.assertEqual([each[:11] for each in lines], ["waiting for", "the cluster"])

    @simulated
    async def test_each_way_to_let_go(self):
        await self.fill(4)
        worker = Framework(self.kv, 4)
        await self.sleep(1)
        worker.feed.remove(worker.supplies[0])
        retried, released, dead_lettered, _ = worker.held
        worker.feed.retry(retried)
        worker.feed.release(released)
        worker.feed.dead_letter(dead_lettered, "no")
        worker.feed.done(dead_lettered)
        await worker.close()
        found = {job.value: (job.state, job.attempts) for job in await self.jobs.list()}
        states = ("waiting", 1), ("waiting", 0), ("dead", 1), ("waiting", 1)
        self.assertEqual(found, {a.value: s for a, s in zip(worker.held, states, strict=True)})

    @simulated
    async def test_a_close_at_any_moment_leaves_no_claim(self):
        values, done = await self.fill(300), []
        for number in range(20):
            worker = Framework(self.kv, 4, seconds=0.002)
            await self.sleep(0.001 * number)
            worker.finish = lambda: None
            await worker.close()
            self.assertEqual((await self.jobs.stats()).running, 0)
            done += worker.seen
        self.assertEqual(
            {*done, *(each.decode() for each in await self.drain(self.jobs, 5))}, {*values}
        )

    @simulated
    async def test_a_refusal_ends_the_supply(self):
        def refuse(*_, **__):
            return deferLater(self.kv._kv.reactor, 0.01, fail, Forbidden("no"))

        await self.fill(1)
        self.patch(KV, "batch", refuse)
        worker = Framework(self.kv, 1)
        await self.sleep(5)
        self.assertEqual([*map(type, worker.errors)], [Forbidden])

    @simulated
    async def test_purge_spares_held_jobs_and_dead_letters(self):
        await self.fill(50)
        await self.jobs.put("later", delay_seconds=100)
        worker = Framework(self.kv, 2)
        await self.sleep(1)
        worker.feed.remove(worker.supplies[0])
        worker.feed.dead_letter(worker.held[0], "no")
        await self.sleep(1)
        self.assertEqual(await purge(self.jobs._source), 49)
        self.assertEqual([each.state for each in await self.jobs.list()], ["running", "dead"])
