"""The timeouts of attempts after a node has refused a write."""

from kvtwist import errors
from kvtwist.client.sending import retries
from kvtwist.client.sending.retries import attempt_seconds
from kvtwist.node.replication.serving.partition import Partition
from tests.durable import DurableCase


class RefusalTests(DurableCase):
    def test_only_other_failures_double_the_timeout(self):
        self.put("k", "")
        failures, seen, submit = [], [], Partition.submit_write
        self.patch(Partition, "submit_write", lambda *a: failures.pop() if failures else submit(*a))
        self.patch(retries, "attempt_seconds", lambda *a: seen.append(a[0]) or attempt_seconds(*a))
        for call in (lambda: self.client.put("k", ""), lambda: self.client.put_many({"k": ""})):
            failures[:], seen[:] = [errors.OutcomeUnknown(), *[errors.Overloaded()] * 3], []
            self.result(call())
            self.assertEqual((failures, max(seen)), ([], 1))
