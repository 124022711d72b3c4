"""Uses the schedules that a release has left, from 0.6.0 on."""

from twisted.internet.defer import DeferredList


class Schedules:
    """The schedule ``often`` is due each second, and has fired."""

    def __init__(self, case, kv, expected):
        self.case, self.jobs, self.expected = case, kv.queue("ticks"), expected["schedules"]

    async def at_first(self):
        listed = [[*each] for each in await self.jobs.schedules()]
        self.case.assertEqual(listed, self.expected["listed"])
        for job_id in self.expected["jobs"]:
            async with self.jobs.take(wait_seconds=0) as job:
                self.case.assertEqual((job.id, job.value), (job_id, b"tick"))
        self.case.assertEqual(job.due_at.timestamp(), listed[1][2])

    async def after_the_delay(self):
        """A new process knows from the key that a time was missed."""
        running = self.jobs.repeat("often", "0 3 29 2 * UTC", "missed")
        async with self.jobs.take(wait_seconds=5) as job:
            self.case.assertEqual(job.due_at.timestamp(), self.expected["listed"][1][3])
        running.cancel()
        await DeferredList([running], consumeErrors=True)

    async def after_the_ttl(self):
        self.case.assertTrue(await self.jobs.unschedule("leap day"))
