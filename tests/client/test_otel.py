"""`kvtwist.otel` with the real SDK."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from kvtwist.errors import ConditionsFailed, NotANumber, TooLarge
from kvtwist.otel import BUCKETS_SECONDS, Telemetry
from tests.client.node_thread import NodeThread


class TelemetryCase(SynchronousTestCase):
    def setUp(self):
        self.node, exporter = NodeThread(), InMemorySpanExporter()
        self.addCleanup(self.node.stop)
        self.tracers, self.reader = TracerProvider(shutdown_on_exit=False), InMemoryMetricReader()
        self.tracers.add_span_processor(SimpleSpanProcessor(exporter))
        self.spans = exporter.get_finished_spans
        self.span = self.tracers.get_tracer("test").start_as_current_span

    def hook(self, **options):
        meters = MeterProvider([self.reader], shutdown_on_exit=False)
        return Telemetry(tracer_provider=self.tracers, meter_provider=meters, **options)

    def named(self, name):
        return [each for each in self.spans() if each.name == name]


class TelemetryTests(TelemetryCase):
    def assert_children_of_their_keys(self, count):
        names = {each.context.span_id: each.name for each in self.spans()}
        calls = [each for each in self.spans() if each.kind is SpanKind.CLIENT]
        parents = [names[each.parent.span_id] for each in calls]
        self.assertEqual(parents, [each.attributes["kvtwist.key"] for each in calls])
        self.assertEqual(len(calls), count)

    def test_parents_in_threads(self):
        def work(key):
            with self.span(key):
                kv.put(key, "v")
                kv.update(key, lambda _: "w")
                list(kv.scan(key))

        kv = blocking.Client(self.node.peers, on_call=self.hook(include_keys=True))
        with kv, ThreadPoolExecutor(8) as pool:
            list(pool.map(work, "abcdefgh"))
        self.assert_children_of_their_keys(24)

    def test_parents_in_tasks(self):
        async def work(kv, key):
            with self.span(key):
                await kv.put(key, "v")
                await kv.get_many([key])

        async def main():
            async with aio.Client(self.node.peers, on_call=self.hook(include_keys=True)) as kv:
                await asyncio.gather(*(work(kv, key) for key in "abcdefgh"))

        asyncio.run(main())
        self.assert_children_of_their_keys(16)

    def test_a_renewal_has_no_parent(self):
        def hook(call):
            telemetry(call)
            if call.operation == "touch":
                renewed.set()

        telemetry, renewed = self.hook(), Event()
        kv = blocking.Client(self.node.peers, on_call=hook)
        with kv, self.span("request"), kv.lock("lock", ttl_seconds=2):
            self.assertTrue(renewed.wait(30))
        self.assertEqual({each.parent for each in self.spans() if each.name == "touch"}, {None})

    def test_attributes_and_histogram(self):
        with blocking.Client(self.node.peers, on_call=self.hook()) as kv:
            kv.put("private", "text")
            self.assertRaises(NotANumber, kv.batch, blocking.Increment("private"))
            self.assertRaises(ConditionsFailed, kv.batch, when=[blocking.Condition("private", 0)])
        put, failed, answered = self.spans()
        self.assertEqual((put.name, put.attributes["db.system.name"]), ("put", "kvtwist"))
        self.assertEqual(failed.attributes["error.type"], "kvtwist.errors.NotANumber")
        statuses = failed.status.status_code, answered.status.status_code
        self.assertEqual(statuses, (StatusCode.ERROR, StatusCode.UNSET))
        self.assertNotIn("private", "".join(each.to_json() for each in self.spans()))
        (metric,) = self.reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        self.assertEqual((metric.name, metric.unit), ("db.client.operation.duration", "s"))
        point = metric.data.data_points[0]
        self.assertEqual((point.count, point.explicit_bounds), (1, BUCKETS_SECONDS))
        self.assertAlmostEqual(point.sum, (put.end_time - put.start_time) / 1e9, places=6)

    def test_a_hook_that_blocks_delays_no_call(self):
        go = Event()
        self.addCleanup(go.set)
        with blocking.Client(self.node.peers, on_call=lambda _: go.wait()) as kv:
            self.assertEqual([kv.increment("k").number for _ in range(3)], [1, 2, 3])
            go.set()

    def test_each_attempt_is_in_the_trace_that_has_put_its_job(self):
        def handle(job):
            with self.span("handler"):
                1 / (job.attempt - 1)

        async def work():
            async with aio.Client(self.node.peers, on_call=hook) as kv:
                await kv.queue("b", backoff=0).work(handle, until_empty=True)

        hook = self.hook()
        with self.assertLogs("kvtwist"), blocking.Client(self.node.peers, on_call=hook) as kv:
            with self.span("request") as request:
                kv.queue("a").put("")
                delayed = kv.queue("b").put("", delay_seconds=600)
            self.assertTrue(kv.queue("b").retry(delayed))
            with self.span("worker") as worker:
                kv.queue("a", backoff=0).work(handle, until_empty=True)
                asyncio.run(work())
        parents = [each.parent.span_id for each in self.named("handler")]
        for queue in "ab":
            (send,), attempts = self.named(f"send {queue}"), self.named(f"process {queue}")
            self.assertEqual((send.kind, send.parent), (SpanKind.PRODUCER, request.context))
            errors = [each.attributes.get("error.type") for each in attempts]
            self.assertEqual(errors, ["ZeroDivisionError", None])
            for each in attempts:
                self.assertEqual(each.parent[:2], send.context[:2])
                links = [link.context[:2] for link in each.links]
                self.assertEqual(links, [send.context[:2], worker.context[:2]])
                self.assertIn(each.context.span_id, parents)
        metrics = self.reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        self.assertIn("messaging.process.duration", [each.name for each in metrics])

    def test_a_trace_takes_no_write_and_no_room_from_the_program(self):
        with blocking.Client(self.node.peers, on_call=self.hook()) as kv:
            jobs = kv.queue("q")
            jobs.put("")
            self.assertEqual(len(kv.batch(*(jobs.enqueue("") for _ in range(64)))), 64)
            self.assertRaises(TooLarge, kv.batch, *(jobs.enqueue("") for _ in range(65)))
            self.assertEqual(kv.count("q:"), 3 + 2 * 64)
        errors = [each.attributes.get("error.type") for each in self.named("send q")]
        self.assertEqual(errors, [None, None, "kvtwist.errors.TooLarge"])
        writes = [each for each in self.named("batch") + self.named("put") if each.status.is_ok]
        self.assertEqual(len(writes), 3)  # the two commits, and the queue's index

    def test_each_job_of_a_schedule_begins_a_trace(self):
        async def main():
            async with aio.Client(self.node.peers, on_call=self.hook()) as kv:
                stop = asyncio.Event()
                with self.span("start"):
                    repeating = kv.queue("q").repeat("s", 0.1, stop=stop)
                    await asyncio.gather(
                        repeating, kv.queue("q").work(lambda _: stop.set(), stop=stop)
                    )

        asyncio.run(main())
        self.assertEqual({each.parent for each in self.named("send q")}, {None})

    def test_a_broken_sampler_fails_no_job(self):
        self.patch(self.tracers.sampler, "should_sample", lambda *_, **__: 1 / 0)
        with (
            self.assertLogs("kvtwist"),
            blocking.Client(self.node.peers, on_call=self.hook()) as kv,
        ):
            job = kv.queue("q").put("")
            kv.queue("q").work(lambda job: job.done(result="ran"), until_empty=True)
            self.assertEqual(kv.queue("q").result(job), b"ran")
