"""The options of `Telemetry` also hold for handlers that run in the worker's children."""

import re
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.client.node_thread import NodeThread
from tests.interop.programs import clean, output
from tests.processes.nodes import CHECKOUT

APPLICATION = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from kvtwist.blocking import Client
from kvtwist.otel import Telemetry

def line(span):
    return f"<{span.name}|{span.context.trace_id}> {dict(span.attributes)}\\n"

def handle(job):
    trace.get_tracer("app").start_span("own").end()
    if job.value == b"first":
        jobs.put("")
        job.done(jobs.enqueue(""))

trace.set_tracer_provider(provider := TracerProvider())
provider.add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter(formatter=line)))
jobs = Client(on_call=Telemetry(%s)).with_prefix("secret/").queue("q")
queues = {jobs: handle}
"""


class PoolTelemetryTests(SynchronousTestCase):
    def exported(self, options):
        node, directory = NodeThread(), Path(self.enterContext(TemporaryDirectory()))
        self.addCleanup(node.stop)
        (directory / "app.py").write_text(APPLICATION % options)
        with Client(node.peers) as kv:
            kv.with_prefix("secret/").queue("q").put("first")
        kvcli = f"{sysconfig.get_path('scripts')}/kvcli"
        command = clean(f"PYTHONPATH={CHECKOUT}", f"KVTWIST_PEERS={node.peers}", kvcli)
        return output(
            directory, *command, "queue", "work", "app:queues", "--pool=process", "--until-empty"
        )

    def test_defaults(self):
        text = self.exported("")
        self.assertNotIn("secret", text)
        self.assertEqual((text.count("<send q|"), text.count("<process q|")), (2, 3))

    def test_options(self):
        text = self.exported("queue_name=lambda *parts: ''.join(parts), trace_per_attempt=True")
        traces = {*re.findall(r"<process secret/q\|(\d+)>", text)}
        self.assertEqual((text.count("<send secret/q|"), len(traces)), (2, 3))
        self.assertEqual({*re.findall(r"<own\|(\d+)>", text)}, traces)
