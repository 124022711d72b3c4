"""Uses the worker's report, progress, trace and skipped times of a release from 0.7.0 on."""

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import get_current_span

from kvtwist.client import Client
from kvtwist.otel import Telemetry


class Videos:
    """The killed worker's report and claim last 480 s."""

    def __init__(self, case, kv, expected):
        self.case, self.jobs, self.expected = case, kv.queue("videos"), expected["videos"]
        self.job_id = self.expected["worker"]["oldest_job"]

    async def at_first(self):
        equal = self.case.assertEqual
        (worker,), (schedule,) = await self.jobs.workers(), await self.jobs.schedules()
        equal(worker._asdict(), self.expected["worker"] | {"queues": (b"videos",)})
        equal([schedule.skipped, schedule.skipped_at], self.expected["skipped"])
        equal((await self.jobs.show(self.job_id)).progress, "frame 7 of 9: é")

    async def after_the_delay(self):
        def handle(job):
            traces[job.id] = get_current_span().get_span_context().trace_id

        traces, hook = {}, Telemetry(tracer_provider=TracerProvider())
        kv = Client(self.case.host, str(self.case.address), on_call=hook)
        await kv.queue("videos").work(handle, until_empty=True)
        await kv.close()
        self.case.assertEqual(traces, {"traced": self.expected["trace_id"]})

    async def after_the_ttl(self):
        self.case.assertEqual(await self.jobs.workers(), [])
        async with self.jobs.take(wait_seconds=0) as job:
            self.case.assertEqual(job.id, self.job_id)
            self.case.assertIsNone((await self.jobs.show(job.id)).progress)
