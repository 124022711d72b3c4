"""``POST /queues`` and ``POST /jobs``: what the dashboard gets."""

import json

from kvtwist.cli.local.dashboard import jobs_resource, queues_resource
from tests.cli.local.test_keys import ask
from tests.cli.queues.case import QueueCommandCase


class JobsTests(QueueCommandCase):
    def test_jobs(self):
        self.jobs = self.client.with_prefix(b"\xff").queue("q", attempts_max=1)
        self.fill()
        before = self.versions()
        (queue,) = json.loads(ask(self, queues_resource, {})[1])["queues"]
        self.assertEqual((queue["name"]["text"], queue["dead"]), ("\\xffq", 1))
        for state, count in (("", 4), ("dead", 1)):
            fields = {"address": queue["address"], "state": state}
            jobs = json.loads(ask(self, jobs_resource, fields)[1])["jobs"]
            self.assertEqual((len(jobs), jobs[-1]["id"]["text"]), (count, "dead"))
        self.assertRegex(jobs[0]["error"]["text"], "^ValueError: no")
        self.assertEqual(self.versions(), before)

    def test_refusals(self):
        for address, state in (("", ""), ("-", ""), ("x-", ""), ("71-72", ""), ("71-", "gone")):
            self.assertEqual(ask(self, jobs_resource, {"address": address, "state": state})[0], 400)
        self.cluster.crash(1)
        fields = {"address": "71-", "state": ""}
        for resource in (queues_resource, jobs_resource):
            self.assertEqual(ask(self, resource, fields, "guess")[0], 403)
            self.assertEqual(ask(self, resource, fields)[0], 503)
