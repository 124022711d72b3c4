"""``kvcli queue metrics``."""

import shutil
import subprocess

from twisted.internet.defer import CancelledError, gatherResults
from twisted.trial.unittest import SkipTest

from kvtwist.cli.queues.metrics import Exporter
from kvtwist.cli.show import Printer
from tests.cli.queues.case import QueueCommandCase
from tests.cli.test_show import Console
from tests.web.metrics import read_metrics


class MetricsTests(QueueCommandCase):
    def setUp(self):
        super().setUp()
        self.exporter = Exporter(self.client, Printer(False), b"")

    def scrape(self):
        return self.result(self.exporter.scrape())

    def test_figures(self):
        self.bury("other")
        self.fill()
        values, labels = read_metrics(self.scrape().body), 'queue="q",prefix=""'
        self.assertEqual(round(values.pop(f"kvtwist_queue_oldest_seconds{{{labels}}}")), 3)
        counts = {"waiting": 1, "delayed": 1, "running": 1, "dead": 2}
        self.assertEqual(
            values, {f'kvtwist_queue_jobs{{{labels},state="{k}"}}': v for k, v in counts.items()}
        )

    def test_any_name_is_a_label_of_its_own(self):
        for name in (b"\xff", b"\xfe", b"\\xff", b'"\n\r\\', b"app:mail"):
            self.result(self.client.queue(name).put(""))
        self.result(self.client.with_prefix("app:").queue("mail").put(""))
        text = self.scrape().body
        self.assertEqual(len(read_metrics(text)), 6 * 5)
        if shutil.which("promtool") is None:
            raise SkipTest("needs promtool, which comes with Prometheus")
        command = ["promtool", "check", "metrics"]
        ran = subprocess.run(command, input=text.encode(), capture_output=True)
        self.assertEqual((ran.returncode, ran.stderr), (0, b""))

    def test_one_collection_at_a_time(self):
        calls, queues = [], self.client.queues
        self.patch(self.client, "queues", lambda prefix: calls.append(prefix) or queues(prefix))
        impatient = self.exporter.scrape()
        impatient.cancel()
        self.failureResultOf(impatient, CancelledError)
        replies = self.result(gatherResults([self.exporter.scrape() for _ in range(9)]))
        self.assertEqual(({each.status for each in replies}, len(calls)), ({200}, 1))
        self.assertEqual((self.scrape().status, len(calls)), (200, 2))

    def test_outage(self):
        console = Console(self)
        self.cluster.crash(1)
        self.assertEqual([self.scrape().status for _ in range(2)], [503, 503])
        self.assertRegex(console.err, r"\Akvcli: the queues cannot be read: .*\n\Z")
        self.cluster.start_node(1)
        self.cluster.run(3)
        self.assertEqual(self.scrape().status, 200)
