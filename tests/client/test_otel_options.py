"""How `Telemetry` names queues, and which trace an attempt belongs to, with each client."""

import asyncio

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF

from kvtwist import aio, blocking
from kvtwist.client import Client
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.otel import Telemetry
from tests.client.test_otel import TelemetryCase

PREFIX = "user/u0@example.org/"


class BlockingTests(TelemetryCase):
    def work(self, hook):
        with blocking.Client(self.node.peers, on_call=hook) as kv:
            kv.with_prefix(PREFIX).queue("inbox:7").work(self.handle, until_empty=True)

    def handle(self, job):
        self.tracers.get_tracer("test").start_span("handler").end()

    def run_job(self, sender=None, **options):
        hook = self.hook(**options)
        with blocking.Client(self.node.peers, on_call=sender or hook) as kv:
            kv.batch(kv.with_prefix(PREFIX).queue("inbox:7").enqueue(""))
        self.work(hook)

    def assert_queue_is_named(self, name):
        for operation in ("send", "process"):
            (span,) = self.named(f"{operation} {name}")
            self.assertEqual(span.attributes["messaging.destination.name"], name)

    def exported(self):
        return "".join(each.to_json() for each in (*self.spans(), self.reader.get_metrics_data()))

    def test_no_prefix_is_exported(self):
        self.run_job()
        self.assertNotIn("example.org", self.exported())
        self.assert_queue_is_named("inbox:7")

    def test_include_keys(self):
        self.run_job(include_keys=True)
        self.assert_queue_is_named(PREFIX + "inbox:7")

    def test_prefix_without_keys(self):
        self.run_job(queue_name=lambda prefix, name: prefix + name)
        self.assert_queue_is_named(PREFIX + "inbox:7")
        self.assertNotIn("kvtwist.key", self.exported())

    def test_name_without_its_id(self):
        self.run_job(queue_name=lambda _, name: name.partition(":")[0])
        self.assert_queue_is_named("inbox")
        self.assertNotIn("inbox:7", self.exported())

    def unsampled(self):
        return Telemetry(tracer_provider=TracerProvider(ALWAYS_OFF, shutdown_on_exit=False))

    def test_an_attempt_is_sampled_as_its_sender_was(self):
        self.run_job(self.unsampled())
        self.assertEqual(self.named("handler"), [])

    def test_trace_per_attempt(self):
        with self.span("worker") as worker:
            self.run_job(trace_per_attempt=True)
        (send,), (attempt,) = self.named("send inbox:7"), self.named("process inbox:7")
        self.assertIsNone(attempt.parent)
        links = [each.context[:2] for each in attempt.links]
        self.assertEqual(links, [send.context[:2], worker.context[:2]])

    def test_a_new_trace_is_sampled_by_the_worker(self):
        self.run_job(self.unsampled(), trace_per_attempt=True)
        (attempt,), (handler,) = self.named("process inbox:7"), self.named("handler")
        self.assertEqual((handler.parent, len(attempt.links)), (attempt.context, 1))


class AsyncioTests(BlockingTests):
    def work(self, hook):
        async def main():
            async with aio.Client(self.node.peers, on_call=hook) as kv:
                await kv.with_prefix(PREFIX).queue("inbox:7").work(self.handle, until_empty=True)

        asyncio.run(main())


class TwistedTests(BlockingTests):
    def work(self, hook):
        async def main():
            loop = asyncio.get_running_loop()
            kv = Client(LoopReactor(loop), self.node.peers, on_call=hook)
            jobs = kv.with_prefix(PREFIX).queue("inbox:7")
            await jobs.work(self.handle, until_empty=True).asFuture(loop)
            await kv.close().asFuture(loop)

        asyncio.run(main())


class NameTests(TelemetryCase):
    def test_two_queues_with_one_whole_name(self):
        with blocking.Client(self.node.peers, on_call=self.hook()) as kv:
            kv.transaction(kv.queue("a/b").enqueue(""), kv.with_prefix("a/").queue("b").enqueue(""))
        self.assertEqual((len(self.named("send a/b")), len(self.named("send b"))), (1, 1))

    def test_invalid_functions(self):
        for each in ("inbox", lambda name: name):
            error = self.assertRaises(TypeError, Telemetry, queue_name=each)
            self.assertIn("a prefix and a name", str(error))

    def test_a_broken_function_fails_no_job(self):
        kv = blocking.Client(self.node.peers, on_call=self.hook(queue_name=lambda *_: None))
        with self.assertLogs("kvtwist") as logs, kv:
            kv.queue("q").put("")
        self.assertIn("queue_name must return a str", logs.output[0])
        self.assertEqual(logs.records[0].getMessage(), "queue_name has failed")
