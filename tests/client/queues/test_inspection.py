"""Looking at jobs, and retrying and cancelling them."""

import contextlib

from twisted.internet.defer import gatherResults

from kvtwist.client import Increment
from kvtwist.client.queues import inspection
from kvtwist.client.queues.finding import survey
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import LockLost
from tests.client.queues.case import QueueCase
from tests.client.recipes.case import simulated


class InspectionTests(QueueCase):
    def setUp(self):
        super().setUp()
        self.jobs = self.kv.queue("q", attempts_max=1)
        for module in (inspection, survey):
            self.patch(module, "PAGE_KEYS", 4)

    async def dead_letter(self, *ids):
        for each in ids:
            await self.jobs.put(each, id=each)
            with contextlib.suppress(ValueError):
                async with self.jobs.take():
                    raise ValueError("no")

    async def fill(self):
        await self.dead_letter("dead")
        await self.jobs.put("running", id="running")
        job = await self.jobs.take().take()
        await self.jobs.put("delayed", id="delayed", delay_seconds=100)
        await self.jobs.put("waiting", id="waiting")
        return job

    async def versions(self):
        return {each.key: each.version async for each in self.kv.scan()}

    @simulated
    async def test_looking_changes_nothing(self):
        await self.fill()
        await self.sleep(3)
        before, jobs = await self.versions(), self.other.queue("q")
        (stats,) = await self.other.queues()
        self.assertEqual((*stats[:5], round(stats.oldest_seconds)), (b"q", 1, 1, 1, 1, 3))
        found = await jobs.list()
        self.assertEqual([each.id for each in found], ["running", "waiting", "delayed", "dead"])
        for each, attempts in zip(found, (1, 0, 0, 1), strict=True):
            self.assertEqual(each[1:4], (each.id, each.id.encode(), attempts))
            self.assertEqual((await jobs.list(each.id), await jobs.show(each.id)), ([each], each))
            self.assertEqual((bool(each.worker), round(self.now - each.put_at)), (attempts, 3))
        self.assertRegex(found[-1].error, "^ValueError: no ")
        self.assertEqual((await jobs.list(limit=2), await jobs.show("none")), (found[:2], None))
        self.assertEqual(await self.versions(), before)

    @simulated
    async def test_retry(self):
        await self.fill()
        ids = "dead", "delayed", "running", "waiting", "none"
        self.assertEqual([await self.jobs.retry(each) for each in ids], [1, 1, 0, 0, 0])
        for each in ("waiting", "dead", "delayed"):
            async with self.jobs.take(wait_seconds=0) as job:
                self.assertEqual((job.id, job.attempt), (each, 1))

    @simulated
    async def test_retry_all(self):
        ids = [f"{each:03}" for each in range(60)]
        await self.dead_letter(*ids)
        counts = await gatherResults(
            [each.queue("q").retry_all() for each in (self.kv, self.other)]
        )
        self.assertEqual(sum(counts), 60)
        self.assertEqual(sorted(await self.drain(self.jobs)), [each.encode() for each in ids])
        self.assertEqual(await self.contents(), {})

    @simulated
    async def test_cancel(self):
        job = await self.fill()
        self.assertIs(await self.jobs.dead_letters.cancel("waiting"), False)
        ids = "dead", "delayed", "running", "waiting", "waiting"
        self.assertEqual([await self.jobs.cancel(each) for each in ids], [1, 1, 1, 1, 0])
        with self.assertRaisesRegex(LockLost, "left the queue"):
            await job.done(Increment("n"))
        self.assertEqual(await self.unmarked(), {})

    @simulated
    async def test_cancel_frees_the_id_of_half_a_job(self):
        await self.jobs.put("", id="x")
        await self.kv.delete_prefix("q:kvtwist-queue{q}:open:")
        self.assertEqual((await self.jobs.cancel("x"), await self.unmarked()), (True, {}))

    @simulated
    async def test_a_delayed_job_is_found_without_a_search(self):
        for each in range(40):
            await self.jobs.put("", id=str(each), delay_seconds=100)
        pages = self.spied(type(self.jobs._source.layout), "whole_entries")
        self.assertEqual((await self.jobs.cancel("39"), len(pages)), (True, 1))

    @simulated
    async def test_a_worker_lists_its_queue(self):
        await self.drain(self.kv.with_prefix("app:").queue("q"), 1)
        self.assertEqual([each.name for each in await self.other.queues()], [b"app:q"])

    @simulated
    async def test_queues_are_found_by_the_index(self):
        app = self.kv.with_prefix("app:")
        for jobs in (app.queue("a:b"), self.kv.queue("{t}:x"), self.jobs, self.kv.queue("old")):
            await jobs.put("")
        await self.kv.delete_prefix(INDEX_PREFIX + b"old")
        await self.kv.put("no:kvtwist-queue{queue}:", "")

        async def names(kv, *prefix, **options):
            return {each.name: each.waiting for each in await kv.queues(*prefix, **options)}

        scans = self.calls("scan")
        self.assertEqual(await names(self.kv), {b"app:a:b": 1, b"q": 1, b"{t}:x": 1})
        self.assertEqual([each[1] for each in scans], [INDEX_PREFIX])
        self.assertEqual([await names(app), await names(app, "b")], [{b"a:b": 1}, {}])
        self.assertEqual(await names(self.kv, "o", scan_all=True), {b"old": 1})
        self.assertEqual(len(await names(self.kv, scan_all=True)), 4)
