"""Uses the results, due time, traceback and typed value that a release has left, from 0.5.0 on."""

from dataclasses import dataclass
from datetime import UTC, datetime

from kvtwist.errors import JobFailed, QueueEmpty


@dataclass
class Invoice:
    customer: str
    paid_at: datetime
    amounts: list[int]


class Reports:
    """The brief result lasts 240 s, and one job is due after as long."""

    def __init__(self, case, kv, expected):
        self.case, self.kv, self.jobs = case, kv, kv.queue("reports")
        self.expected = expected["reports"]

    async def error_of(self, kind, awaitable):
        try:
            await awaitable
        except kind as error:
            return str(error)
        raise AssertionError(f"{kind.__name__} was not raised")

    async def at_first(self):
        equal, jobs = self.case.assertEqual, self.jobs
        equal(await jobs.wait("chosen"), b"\0\xff result")
        equal(await jobs.wait(self.expected["generated"]), b"brief")
        self.case.assertIn("no paper", await self.error_of(JobFailed, jobs.wait("dead")))
        self.case.assertIn("no paper", self.expected["traceback"])
        equal((await jobs.show("dead")).traceback, self.expected["traceback"])
        self.case.assertAlmostEqual((await jobs.show("due")).due_at, self.expected["due_at"], 1)
        await self.error_of(QueueEmpty, jobs.take(wait_seconds=0).__aenter__())
        invoice = await self.kv.typed("typed:", Invoice).get("1")
        equal(invoice, Invoice("é", datetime(2040, 1, 1, tzinfo=UTC), [1, 2]))

    async def after_the_delay(self):
        self.case.assertIsNone(await self.jobs.wait(self.expected["generated"]))
        async with self.jobs.take(wait_seconds=0) as job:
            await job.done(result=job.value)
        self.case.assertEqual(await self.jobs.wait("due"), b"is due")

    async def after_the_ttl(self):
        self.case.assertEqual(await self.jobs.wait("chosen"), b"\0\xff result")
