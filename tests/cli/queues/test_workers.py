"""Workers list themselves, and ``kvcli queue workers`` and the metrics show them."""

import json
import os
import socket
from functools import partial

from twisted.internet.defer import fail, gatherResults

from kvtwist.cli.queues.metrics import Exporter
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.working.handlers import twisted_start
from kvtwist.client.queues.working.worker import checked_options, local_worker
from kvtwist.errors import DiskFull, Forbidden
from kvtwist.workers.group import Group
from kvtwist.workers.reporter import reporters_of
from tests.certificates import Certificates
from tests.cli.queues.case import QueueCommandCase
from tests.client.recipes.case import RecipeCase
from tests.durable import DurableCluster
from tests.web.metrics import read_metrics


class WorkerCase(QueueCommandCase, RecipeCase):
    def setUp(self):
        super().setUp()
        self.addCleanup(lambda: self.cluster.run(2))

    async def handle(self, job):
        await self.sleep(abs(int(job.value)))
        if int(job.value) < 0:
            raise ValueError("no")

    def serve(self, *queues, until_empty=False):
        options = checked_options(self.handle, 2, 30, None, 8, until_empty)
        start = partial(twisted_start, self.handle)
        sources = [each._source for each in queues or [self.kv.queue("q", attempts_max=1)]]
        workers = {local_worker(each, options, start): (each, 2) for each in sources}
        members = [("a queue", each) for each in workers]
        group = Group(members, [], reporters_of(workers), sources[0].kv.links.log)
        self.addCleanup(lambda: (group.stop(), group.stop()))
        return group, group.run()

    def listed(self, after_seconds=0):
        self.cluster.run(after_seconds)
        return self.result(self.jobs.workers())


class LayoutTests(WorkerCase):
    def test_an_idle_worker_is_cheap_and_wakes_nobody(self):
        def log_entries():
            return sum(each.raft.last_index for each in self.replicas().all().values())

        self.serve()
        self.cluster.run(2)
        before, scans = log_entries(), self.calls("peek")
        self.assertEqual([len(self.listed(10)) for _ in range(12)], [1] * 12)
        self.assertIn(log_entries() - before, (5, 6))
        self.assertEqual(scans, [])

    def test_a_draining_worker_is_listed_until_it_exits(self):
        self.result(self.jobs.put("70"))
        group, running = self.serve()
        self.cluster.run(2)
        group.drain()
        self.assertEqual([each.busy for each in self.listed(65)], [1])
        self.result(running)
        self.assertEqual((self.listed(), self.listed(4)), ([], []))


class SharedLogTests(LayoutTests):
    groups = "one"


class WorkerTests(WorkerCase):
    def test_figures(self):
        self.assertIn("no workers", self.kvcli("workers")[2])
        for value in ("1", "-1", "+1", "99", "98"):
            self.result(self.jobs.put(value, id=value))
        self.serve(self.jobs, self.client.with_prefix(b"\xff").queue("r"))
        (info,) = self.listed(5)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)
        host, pid = socket.gethostname(), os.getpid()
        self.assertEqual(info[1:7], (host, pid, (b"q", b"\xffr"), 2, 2, "99"))
        self.assertEqual((info.finished, info.failed, round(info.job_seconds)), (2, 1, 3))
        self.assertAlmostEqual(
            info.oldest_started_at, self.result(self.jobs.show("99")).started_at, places=1
        )
        self.assertEqual(round(info.reported_at - info.started_at), 4)
        first, second = self.objects("workers")
        queues = [{"queue": "q"}, {"queue_base64": "/3I="}]
        self.assertEqual(first, {**info._asdict(), "queue": "q", "prefix": "", "queues": queues})
        self.assertEqual((second["name"], second["finished"]), (info.name, 0))
        self.assertRegex(self.kvcli("workers")[1], rf"\nq +\S+ +{pid} +2 +2 +2 +1 +1.000 s +99 ")
        text = self.result(Exporter(self.client, None, b"q").scrape()).body
        values = {name.partition("{")[0]: value for name, value in read_metrics(text).items()}
        for name, value in {
            "workers": 1,
            "worker_slots": 2,
            "worker_busy_slots": 2,
            "worker_finished_jobs_total": 2,
            "worker_failed_jobs_total": 1,
            "worker_job_seconds_total": info.job_seconds,
            "worker_oldest_job_timestamp_seconds": info.oldest_started_at,
        }.items():
            self.assertEqual(values[f"kvtwist_queue_{name}"], value)

    def test_a_brief_run_and_a_plain_work_write_no_key(self):
        puts, deletes = self.calls("put"), self.calls("delete")
        self.result(self.jobs.put("0"))
        self.result(self.serve(until_empty=True)[1])
        self.addCleanup(self.jobs.work(self.handle).cancel)
        self.cluster.run(5)
        self.assertEqual([each for each in puts + deletes if b"worker:" in each[1]], [])

    def test_each_handler_of_a_queue_has_a_row_but_not_that_of_its_dead_letters(self):
        self.serve(self.jobs, self.jobs, self.jobs.dead_letters)
        self.assertEqual([each.queues for each in self.listed(2)], [(b"q",)] * 2)
        self.assertEqual(self.result(self.jobs.dead_letters.workers()), [])

    def test_outages(self):
        with self.cut_off(self.kv):
            group, running = self.serve()
            self.assertEqual(self.listed(10), [])
        self.assertEqual(len(self.listed(15)), 1)
        with self.cut_off(self.kv):
            self.assertEqual(self.listed(62), [])
        self.assertEqual(len(self.listed(15)), 1)
        with self.cut_off(self.kv):
            self.cluster.run(22)
            group.stop()
            self.cluster.run(0.3)
            self.successResultOf(running)
        self.assertEqual(self.listed(62), [])

    def test_an_exit_during_a_write_leaves_no_key(self):
        for seconds in (0.9999, 1.0001, 1.001, 1.003):
            group, running = self.serve()
            self.cluster.run(seconds)
            group.stop()
            self.result(running)
            self.assertEqual(self.listed(4), [])

    def test_failed_writes_harm_no_job(self):
        errors, put, warnings = [DiskFull("full"), Forbidden("no"), Forbidden("no")], KV.put, []

        def refuse(kv, key, *args, **more):
            return (
                fail(errors.pop()) if b"worker:" in key and errors else put(kv, key, *args, **more)
            )

        self.patch(KV, "put", refuse)
        self.patch(self.kv._kv.links.log, "report", lambda *words: warnings.append(words))
        self.result(self.jobs.put("5"))
        self.serve()
        self.assertEqual((self.listed(8), self.result(self.jobs.count())), ([], 0))
        self.assertEqual(([each.finished for each in self.listed(3)], len(warnings)), ([1], 1))

    def test_damaged_values_are_left_out(self):
        self.serve()
        (info,), key = self.listed(2), self.jobs._source.layout.worker
        good = json.loads(self.get(key(info.name)))
        values = [b"", b"\xff", b"[]", b"{}", b"1", b"[" * 9999]
        for wrong in ([1], float("nan"), -1, 10**400):
            values += [
                json.dumps({**good, "oldest_job": "a", "oldest_started_at": 1, name: wrong})
                for name in good
            ]
        self.result(self.client.put_many({key(str(at)): each for at, each in enumerate(values)}))
        self.assertEqual(self.listed(), [info])
        self.put(key("") + b"\xff", json.dumps({**good, "host": "\ud800\n", "later": 1}))
        self.assertEqual(self.kvcli("workers")[1].count("\n"), 3)

    def test_a_certificate_for_the_prefix_is_enough(self):
        self.cluster = DurableCluster(1, 4)
        certificates = self.cluster.certificates = Certificates()
        self.restart()
        self.client = self.cluster.client(cert=certificates.client((), (b"app:",)))
        self.serve(self.client.with_prefix("app:").queue("q"))
        self.cluster.run(2)
        self.assertEqual([each["queue"] for each in self.objects("workers")], ["app:q"])

    def test_256_workers(self):
        groups = dict(self.serve() for _ in range(256))
        self.assertEqual(len(self.listed(2)), 256)
        for each in groups:
            each.stop()
        self.result(gatherResults(groups.values()))
        self.assertEqual(self.listed(), [])
