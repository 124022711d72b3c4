"""Uses the jobs with chosen ids and notes that a release has left, from 0.4.0 on."""

from twisted.internet.defer import CancelledError
from twisted.internet.task import deferLater

from kvtwist.client import Increment

WAITING = {"released": 1, "waiting": 1, "enqueued: é": 1}
"""The next attempt of each job that is due from the start."""


class Orders:
    """The delay and the failed job's backoff are 240 s. The crashed worker's claim lasts 480 s."""

    def __init__(self, case, kv, expected):
        self.case, self.kv, self.jobs = case, kv, kv.queue("orders")
        self.queues = [b"mail", b"orders", *[b"reports"] * ("reports" in expected)]
        if "tasks" in expected:
            self.queues = [b"django:a:b", b"django:default", *self.queues, b"ticks"]
        if "videos" in expected:
            self.queues.append(b"videos")
        self.listed = {
            row["id"]: (*(row | {"value": bytes.fromhex(row["value"])}).values(),)
            for row in expected["orders"]
        }

    async def assert_unchanged(self):
        """Each field of each job is as the release has listed it."""
        equal = self.case.assertEqual
        equal([*map(tuple, await self.jobs.list())], [*self.listed.values()])
        for id, fields in self.listed.items():
            equal(tuple(await self.jobs.show(id)), fields)
        self.case.assertIn(
            "ValueError: no stock for failed", (await self.jobs.show("failed")).error
        )
        stats = await self.jobs.stats()
        equal((stats.waiting, stats.delayed, stats.running, stats.dead), (3, 2, 1, 1))
        equal([each.name for each in await self.kv.queues()], self.queues)

    async def work(self, attempts):
        """A worker gets exactly these jobs, in these attempts, and each commits once."""
        runs = []

        async def handle(job):
            (total,) = await job.done(Increment(f"shipped:{job.id}"))
            runs.append((job.id, job.value.decode(), job.attempt, total))

        working = self.jobs.work(handle)
        await deferLater(self.case.host, 2)
        working.cancel()
        await working.addErrback(lambda failure: failure.trap(CancelledError))
        self.case.assertCountEqual(runs, [(id, f"is {id}", at, 1) for id, at in attempts.items()])
        for id in attempts:
            self.case.assertIsNone(await self.jobs.show(id))

    async def at_first(self):
        await self.assert_unchanged()
        await self.work(WAITING)

    async def after_the_delay(self):
        await self.work({"failed": 2, "delayed": 1})

    async def after_the_ttl(self):
        self.case.assertEqual(await self.jobs.retry_all(), 1)
        await self.work({"claimed": 2, "dead": 1})
        self.case.assertEqual(await self.kv.count("orders"), 0)

    async def retry_each(self):
        retried = {id for id in self.listed if await self.jobs.retry(id)}
        self.case.assertEqual(retried, {"failed", "delayed", "dead"})
        await self.work(WAITING | {"failed": 2, "delayed": 1, "dead": 1})

    async def cancel_each(self):
        for id in self.listed:
            self.case.assertEqual([await self.jobs.cancel(id) for _ in range(2)], [True, False], id)
        left = [each.key async for each in self.kv.scan("orders") if each.value != b"cancelled"]
        self.case.assertEqual([key for key in left if b"}:cancelled:" not in key], [])

    async def put_each_again(self):
        for id in self.listed:
            self.case.assertEqual(await self.jobs.put("again", id=id, exist_ok=True), id)
        await self.assert_unchanged()
