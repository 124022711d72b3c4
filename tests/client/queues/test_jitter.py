"""``jitter`` spreads the retries of jobs that have failed together."""

from collections import Counter
from math import inf, nan

from kvtwist import aio, blocking
from kvtwist.client.operations import TTL_SECONDS_MAX
from kvtwist.client.queues.model.lifecycle import Action, Event, next_move
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.policy import Policy
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


def pause(policy, job=0, attempt=1, action=Action.COUNT, now_seconds=0.0):
    metadata = JobMetadata(attempt=attempt, counted=attempt - 1, interrupted=3, is_running=True)
    return next_move(action, metadata, policy, "why", now_seconds, b"%d" % job).pause_seconds


class JitterTests(QueueCase):
    def test_pauses_fill_the_range(self):
        policy = Policy(pauses_seconds=(10.0,), jitter=0.5).for_work()
        by_job = [pause(policy, job) for job in range(500)]
        by_attempt = [pause(policy, 0, attempt) for attempt in range(1, 501)]
        for pauses in (by_job, by_attempt):
            counts = Counter(map(int, pauses))
            self.assertEqual(sorted(counts), [10, 11, 12, 13, 14])
            self.assertGreater(min(counts.values()), 60)
        self.assertEqual(pause(policy, 7, now_seconds=99.0), by_job[7])

    def test_other_pauses_stay(self):
        self.assertEqual(pause(Policy(pauses_seconds=(0.00012,))), 0.00012)
        for action in (Action.RECORD, Action.POSTPONE, Action.RELEASE):
            self.assertEqual(pause(Policy(jitter=1), action=action), pause(Policy(), action=action))
        self.assertEqual(pause(Policy(9, (TTL_SECONDS_MAX,), jitter=1)), TTL_SECONDS_MAX)

    def test_all_clients_check_it_at_once(self):
        for client in (self.kv, blocking.Client(":1"), aio.Client(":1")):
            for jitter in (-0.1, 1.1, 50, nan, inf):
                with self.assertRaisesRegex(ValueError, "jitter is a fraction"):
                    client.queue("q", jitter=jitter)
            for jitter in ("0.5", True, None):
                with self.assertRaisesRegex(TypeError, "jitter is a fraction"):
                    client.queue("q", backoff=1, jitter=jitter)

    def test_all_clients_pass_it_on(self):
        for client in (blocking.Client(":1"), aio.Client(":1")):
            self.patch(client, "_twisted", lambda: self.kv)
            queue = client.queue("q", jitter=0.5)._twisted()
            self.assertEqual(queue._source.policy.jitter, 0.5)
            self.assertEqual(queue.dead_letters._source.policy.jitter, 0.5)

    @simulated
    async def test_the_foreseen_pause_is_the_stored_one(self):
        jobs = self.kv.queue("q", backoff=1000, jitter=1)
        await jobs.put("v", id="a")
        async with jobs.take() as job:
            foreseen = job._attempt.foreseen_move(Event.FAILURE).pause_seconds
            await self.sleep(1)
            await job.give_back()
        info = await jobs.show("a")
        self.assertGreater(foreseen, 1001)
        self.assertLess(abs(info.due_at - info.failed_at - foreseen), 0.1)

    async def dead_after_a_burst(self, name, **options):
        """500 jobs call an API that admits 20 calls a second."""
        jobs, calls = self.kv.queue(name, backoff=[5, 10, 20, 40], **options), Counter()
        for _ in range(10):
            await self.kv.batch(*(jobs.enqueue("v") for _ in range(50)))

        async def call_api(job):
            calls[int(self.now)] += 1
            if calls[int(self.now)] > 20:
                await job.give_back()

        working = jobs.work(call_api, concurrency=32)
        await self.sleep(130)
        await self.stop(working)
        self.assertEqual(await jobs.count(), 0)
        return (await jobs.stats()).dead

    @simulated
    async def test_a_rate_limited_api(self):
        self.assertGreater(await self.dead_after_a_burst("plain", jitter=0), 200)
        self.assertEqual(await self.dead_after_a_burst("spread"), 0)
