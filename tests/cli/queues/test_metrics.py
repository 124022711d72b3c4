"""``kvcli queue metrics``."""

import shutil
import subprocess

from twisted.internet.defer import CancelledError, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SkipTest

from kvtwist.cli.client_log import PrintedLog
from kvtwist.cli.queues.metrics import Exporter
from kvtwist.cli.show import Printer
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues import inspection
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import Unavailable
from tests.certificates import Certificates
from tests.cli.queues.case import QueueCommandCase
from tests.cli.test_show import Console
from tests.durable import DurableCluster, SteadyDisk
from tests.web.metrics import read_metrics

AGE = "kvtwist_queue_metrics_age_seconds"


class MetricsTests(QueueCommandCase):
    def setUp(self):
        super().setUp()
        self.exporter = Exporter(self.client, Printer(False), b"", 3)

    def scrape(self):
        return self.result(self.exporter.scrape())

    def test_figures(self):
        self.dead_letter("other")
        self.fill()
        values, labels = read_metrics(self.scrape().body), 'queue="q",prefix=""'
        self.assertEqual(round(values.pop(f"kvtwist_queue_oldest_seconds{{{labels}}}")), 3)
        self.assertLess(values.pop(AGE), 1)
        due_at = values.pop(f"kvtwist_queue_oldest_due_timestamp_seconds{{{labels}}}")
        self.assertEqual(round(due_at, 3), self.result(self.jobs.show("waiting")).due_at)
        for name in ("retrying_jobs", "job_failures_max", "workers"):
            self.assertEqual(values.pop(f"kvtwist_queue_{name}{{{labels}}}"), 0)
        counts = {"waiting": 1, "delayed": 1, "running": 1, "dead": 2}
        self.assertEqual(
            values, {f'kvtwist_queue_jobs{{{labels},state="{k}"}}': v for k, v in counts.items()}
        )

    def test_a_scheduled_job_that_fails_for_ever(self):
        jobs = self.client.queue("q", attempts_max=None)
        repeating = jobs.repeat("nightly", 2)
        for _ in range(12):
            job = self.result(jobs.take().take())
            repeating.cancel()
            self.result(job.retry())
        values, due = read_metrics(self.scrape().body), job.due_at.timestamp()
        for name, more, value in (
            ("retrying_jobs", "", 1),
            ("job_failures_max", "", 12),
            ("schedule_fired_timestamp_seconds", ',schedule="nightly"', due),
            ("schedule_next_timestamp_seconds", ',schedule="nightly"', due + 2),
        ):
            self.assertEqual(values[f'kvtwist_queue_{name}{{queue="q",prefix=""{more}}}'], value)

    def test_any_name_is_a_label_of_its_own(self):
        for name in (b"\xff", b"\xfe", b"\\xff", b'"\n\r\\', b"app:mail"):
            self.result(self.client.queue(name).put(""))
        self.result(self.client.with_prefix("app:").queue("mail").put(""))
        text = self.scrape().body
        self.assertEqual(len(read_metrics(text)), 6 * 9 + 1)
        if shutil.which("promtool") is None:
            raise SkipTest("needs promtool, which comes with Prometheus")
        command = ["promtool", "check", "metrics"]
        ran = subprocess.run(command, input=text.encode(), capture_output=True)
        self.assertEqual((ran.returncode, ran.stderr), (0, b""))

    def age_the_index(self, client, ttl_seconds):
        async def age():
            async for each in client.scan(INDEX_PREFIX):
                await client.touch(each.key, ttl_seconds)

        self.wait(age())

    def test_a_queue_with_jobs_stays_listed(self):
        self.dead_letter("dead")
        self.result(self.client.with_prefix("app:").queue("later").put("", delay_seconds=10**7))
        empty = self.client.queue("empty")
        self.result(empty.cancel(self.result(empty.put(""))))
        self.age_the_index(self.client, 5)
        self.scrape()
        self.cluster.run(8)
        self.assertEqual([q.name for q in self.result(self.client.queues())], [b"app:later", b"q"])
        before = self.versions()
        self.patch(KV, "touch", lambda *_: self.fail("a fresh entry was renewed"))
        self.scrape()
        self.cluster.run(1)
        self.assertEqual(self.versions(), before)

    def test_a_read_only_certificate(self):
        self.cluster = DurableCluster(1, 4)
        certificates = self.cluster.certificates = Certificates()
        self.cluster.start_node(1)
        self.cluster.run(2)
        writer, console = self.cluster.client(), Console(self)
        self.result(writer.queue("q").put(""))
        reader = self.cluster.client(cert=certificates.client((b"",), ()))
        self.exporter = Exporter(reader, Printer(False), b"")
        warning = "the queue 'q' has jobs, but leaves the metrics in 20.0 days"
        for days, warnings in ((30, 0), (20, 1), (20, 1)):
            self.age_the_index(writer, days * 86_400)
            self.assertEqual(self.scrape().status, 200)
            self.cluster.run(1)
            self.assertEqual([warning in x for x in console.err.splitlines()], [True] * warnings)

    def test_one_collection_at_a_time(self):
        calls, queues = [], self.client._queue_stats
        self.patch(self.client, "_queue_stats", lambda *args: calls.append(args) or queues(*args))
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
        self.assertNoResult(self.exporter.ended)

    def test_a_restore_ends_it(self):
        console = Console(self)
        self.client._kv.links.log = PrintedLog(Printer(False))
        self.scrape()
        self.cluster.crash(1)
        self.cluster.disks[1] = SteadyDisk()
        self.restart()
        self.scrape()
        self.assertRaises(Unavailable, self.result, self.exporter.ended)
        self.scrape()
        self.assertRegex(console.err, r"\A.*no longer waiting .* as after a restore\n\Z")

    def test_counts_are_capped_and_the_age_is_exact(self):
        for number in range(4):
            self.dead_letter(str(number))
        self.result(gatherResults([self.jobs.put("") for _ in range(60)]))
        for _ in range(5):
            self.result(self.jobs.take().take())
        self.cluster.run(3)
        pages, whole = [], inspection.Layout.whole_entries
        self.patch(inspection, "PAGE_KEYS", 10)
        self.patch(inspection.Layout, "whole_entries", lambda *a: pages.append(a) or whole(*a))
        values, labels = read_metrics(self.scrape().body), 'queue="q",prefix=""'
        self.assertEqual(round(values[f"kvtwist_queue_oldest_seconds{{{labels}}}"]), 3)
        for state in ("waiting", "dead"):
            names = (f'kvtwist_queue_jobs{e}{{{labels},state="{state}"}}' for e in ("", "_capped"))
            self.assertEqual([values[each] for each in names], [3, 1])
        self.assertLessEqual(len(pages), 4)
        self.assertEqual(self.result(self.jobs.stats())[1:5], (55, 0, 5, 4))

    def test_a_slow_collection_leaves_no_gap(self):
        async def slow(*args):
            await deferLater(self.client._kv.reactor, 12)
            return await queues(*args)

        self.result(self.jobs.put(""))
        self.scrape()
        self.result(self.jobs.put(""))
        queues, name = (
            self.client._queue_stats,
            'kvtwist_queue_jobs{queue="q",prefix="",state="waiting"}',
        )
        self.patch(self.client, "_queue_stats", slow)
        scrapes = [read_metrics(self.scrape().body) for _ in range(3)]
        self.assertEqual([(e[name], round(e[AGE])) for e in scrapes], [(1, 5), (1, 10), (2, 12)])
