"""A queue whose jobs have two attempts."""

from contextlib import suppress

from twisted.internet.defer import gatherResults

from kvtwist.client.queues.finding.survey import Survey
from kvtwist.client.queues.model.metadata import read_metadata
from kvtwist.errors import QueueEmpty
from tests.client.recipes.case import RecipeCase


class QueueCase(RecipeCase):
    def setUp(self):
        super().setUp()
        self.jobs = self.kv.queue("q", attempts_max=2)

    async def drain(self, jobs, wait_seconds=0):
        values = []
        with suppress(QueueEmpty):
            while True:
                async with jobs.take(wait_seconds=wait_seconds) as job:
                    values.append(job.value)
        return values

    async def unmarked(self):
        """The contents, without the marks of cancelled jobs."""
        found = (await self.contents()).items()
        return {k: v for k, v in found if v != "cancelled" and "}:cancelled:" not in k}

    async def stored_metadata(self):
        contents = await self.contents()
        return [read_metadata(contents[key].encode()) for key in contents if key.endswith(":note")]

    def stop(self, *working):
        for each in working:
            each.cancel()
        return gatherResults(working)

    def spied(self, owner, name):
        made, function = [], getattr(owner, name)
        self.patch(owner, name, lambda *args: made.append(args) or function(*args))
        return made

    def scans(self):
        return self.spied(Survey, "free_jobs")
