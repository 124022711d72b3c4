"""The server of the queue dashboard. `tests/processes/test_page.py` tests its page."""

import json

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.queues.dashboard import server
from kvtwist.cli.queues.dashboard.rows import queue_row
from kvtwist.client import QueueStats, ScheduleInfo
from kvtwist.client.queues.managing.stats import CappedStats
from kvtwist.client.queues.managing.workers import WorkerInfo
from tests.cli.local.test_keys import ask
from tests.cli.queues.case import QueueCommandCase


class ServerTests(QueueCommandCase):
    def setUp(self):
        super().setUp()
        self.patch(server, "QUEUES_PER_SECOND", 0.02)
        self.server = server.QueueDashboard(self.client, b"q", 100)
        self.paths = self.server.paths("s3cret", "/")
        self.dead_letter("dead")

    def post(self, path, secret="s3cret", **fields):
        fields = {"address": "71-", "state": "", "id": "dead", **fields}
        status, text = ask(self, lambda *_: self.paths[path], fields, secret)
        return json.loads(text) if status == 200 else status

    def waiting(self, address=""):
        return [each["waiting"] for each in self.post("/overview", address=address)["queues"]]

    def test_a_change_shows_at_once(self):
        self.assertEqual(self.waiting(), [0])
        self.assertIn("ValueError", self.post("/listing")["jobs"][0]["traceback"]["text"])
        for path, states in (("/retry", ["waiting"]), ("/cancel", [])):
            self.assertEqual([self.post(path)["changed"] for _ in range(2)], [True, False])
            self.assertEqual([each["state"] for each in self.post("/listing")["jobs"]], states)
            self.assertEqual(self.waiting(), [len(states)])

    def test_refusals(self):
        self.result(self.client.queue("r").put("v", id="dead"))
        self.assertEqual(self.waiting(), [0])
        before = self.versions()
        self.assertEqual(self.post("/overview", "guess"), 403)
        self.assertEqual(self.post("/listing", id="", state="gone"), 400)
        for path in ("/listing", "/retry", "/cancel"):
            self.assertEqual(self.post(path, "guess"), 403)
            for address in ("72-", "", "-", "x-", "71-72"):
                self.assertEqual(self.post(path, address=address), 400)
            for job_id in ("x" * 201, "\ud800"):
                self.assertEqual(self.post(path, id=job_id), 400)
        self.assertEqual(self.versions(), before)

    def test_tabs_share_their_reads(self):
        def count_calls(tabs):
            calls = []
            self.client._kv.links.on_call = calls.append
            for _ in range(tabs):
                asked = [self.server.overview("") for _ in range(tabs)]
                asked += [self.server.listing("71-", "", "") for _ in range(tabs)]
                self.result(gatherResults([*map(Deferred.fromCoroutine, asked)]))
            self.cluster.run(3)
            return len(calls)

        self.patch(server, "QUEUES_PER_SECOND", 5)
        self.cluster.run(3)  # the reading of the clock from setUp would save a call
        one = count_calls(1)
        self.assertGreater(one, 0)
        self.assertEqual((count_calls(4), count_calls(0)), (one, 0))

    def test_the_chosen_queue_is_fresher(self):
        self.patch(server, "QUEUES_PER_SECOND", 0.4)
        other = self.client.queue("q2")
        self.result(other.put("v"))
        self.assertEqual(self.waiting(), [0, 1])
        self.result(gatherResults([self.jobs.put("v"), other.put("v")]))
        for expected in ([1, 1], [1, 2]):
            self.cluster.run(3)
            self.assertEqual(self.waiting("71-"), expected)

    def test_cached_counts_hide_no_outage(self):
        self.assertEqual(self.waiting(), [0])
        self.cluster.crash(1)
        self.cluster.run(2)
        self.assertEqual([self.post(path) for path in ("/overview", "/retry")], [503, 503])


def warnings(oldest=0, running=0, dead=0, retrying=0, starts=(), next_at=1000, capped=(), failed=0):
    """Return the warnings at the time 1000. *starts* has each worker's oldest job's start."""
    stats = QueueStats(b"q", int(oldest > 0), 0, running, dead, oldest, b"")
    idle = WorkerInfo(**dict.fromkeys(WorkerInfo._fields))._replace(busy=1, reported_at=1000)
    workers = [idle._replace(oldest_started_at=each, finished=1, failed=failed) for each in starts]
    schedules = [ScheduleInfo("s", "", None, next_at)]
    figures = CappedStats(stats, frozenset(capped), retrying)
    return queue_row(figures, workers, schedules, 1000)["warnings"]


class KilledWorkerTests(SynchronousTestCase):
    def row(self, running, *reported_at):
        """Return the row at the time 1000, for workers that have each reported one job."""
        busy = WorkerInfo("w", "h", 1, (), 1, 1, "job", 900, 0, 0, 0, 0, 0)
        workers = [busy._replace(reported_at=each) for each in reported_at]
        figures = CappedStats(QueueStats(b"q", 1, 0, running, 0, 5, b""), frozenset(), 0)
        return queue_row(figures, workers, [], 1000)

    def test_its_slot_is_free_when_its_lease_has_ended(self):
        for running, busy in ((2, [1, 1]), (1, [0, 1]), (0, [0, 0])):
            workers = self.row(running, 985, 999)["workers"]
            self.assertEqual([each["busy"] for each in workers], busy)
            self.assertEqual([int(bool(each["oldest_job"])) for each in workers], busy)

    def test_it_serves_no_queue_when_its_report_is_overdue(self):
        self.assertEqual(self.row(0, 975)["warnings"], [])
        self.assertEqual(self.row(0, 965)["warnings"], ["unserved"])
        (worker,) = self.row(1, 965)["workers"]
        self.assertEqual((worker["busy"], worker["is_overdue"]), (0, True))


class WarningTests(SynchronousTestCase):
    def test_each_rule_both_ways(self):
        backlog = {"capped": ["waiting"], "starts": [None], "failed": 2}
        for name, warns, does_not in (
            ("unserved", {"oldest": 99}, {"oldest": 1}),
            ("unserved", {"oldest": 2}, {"oldest": 2, "running": 1}),
            ("slow", {"oldest": 10, "starts": [None]}, {"oldest": 9, "starts": [None]}),
            ("slow", {"running": 2, "starts": [999, 940]}, {"running": 1, "starts": [941]}),
            ("slow", {"running": 1, "oldest": 10}, {"starts": [1]}),
            ("failing", {"dead": 1}, {}),
            ("failing", {"retrying": 1}, {}),
            ("failing", backlog, backlog | {"failed": 1}),
            ("failing", backlog, backlog | {"capped": []}),
            ("overdue", {"next_at": 940}, {"next_at": 941}),
        ):
            self.assertEqual((warnings(**warns), warnings(**does_not)), ([name], []))
