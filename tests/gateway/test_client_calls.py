"""Calls for which a gateway has no mechanism of its own keep their guarantees."""

from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from tests.gateway.gateways import Gateways


class CallTests(SynchronousTestCase):
    def setUp(self):
        gateways = Gateways(2)
        self.result = gateways.network.result_of
        self.kv, self.other = gateways.client(1), gateways.client(2)

    def test_a_recent_read_sees_each_write(self):
        for value in (b"old", b"new"):
            self.result(self.other.put("k", value))
            self.assertEqual(self.result(self.kv.get("k", consistency="recent")).value, value)

    def test_each_of_many_updates_has_a_version_of_its_own(self):
        first = self.result(self.kv.put("k", ""))
        calls = [self.kv.update("k", lambda old: old.value + b"+") for _ in range(8)]
        versions = [first, *(each.version for each in sorted(self.result(gatherResults(calls))))]
        self.assertEqual(versions, sorted({*versions}))
