"""Calls that need several nodes, while those refuse requests for lack of CPU time."""

from twisted.internet.defer import CancelledError

from kvtwist.errors import ManyFailed, NotDone
from kvtwist.wire.connection.admission_control import AdmissionControl
from tests.client.test_busy_nodes import BusyCase
from tests.cluster import MemoryCluster

KEYS = [*"abcdefgh"]


class BusyBulkTests(BusyCase):
    size, groups = 3, "each"

    def calls(self):
        client = self.client
        return [client.get_many(KEYS), client.put_many(dict.fromkeys(KEYS, "")), client.count("")]

    def crowd(self, busy_seconds):
        """Return 90 calls that have begun after a refusal."""
        self.be_busy(busy_seconds)
        self.client.with_timeout(0.4).get_many(KEYS).addErrback(lambda _: None)
        self.cluster.run(0.15)
        return [each for _ in range(30) for each in self.calls()]

    def test_most_fail_unsent_and_in_time(self):
        calls = self.crowd(10)
        self.cluster.run(5.2)
        self.assertLess(self.refusals, 60)
        for call in calls:
            error = self.failureResultOf(call, ManyFailed, NotDone).value
            for each in error.errors.values() if isinstance(error, ManyFailed) else [error]:
                self.assertIsInstance(each, NotDone)

    def test_all_succeed_after_a_short_overload(self):
        for call in self.crowd(0.2):
            self.result(call)

    def test_cancelled_calls_free_their_places(self):
        calls = self.crowd(0.6)
        self.cluster.run(0.4)
        for call in reversed(calls):
            call.cancel()
            self.failureResultOf(call, CancelledError)
        self.assertEqual(self.client._kv.runner.call_limit._began, {})
        self.assertEqual(len(self.result(self.client.get_many(KEYS))), 8)

    def test_closing_ends_the_waiting_calls(self):
        calls = self.crowd(10)
        self.result(self.client.close())
        for call in calls:
            self.failureResultOf(call, ManyFailed, NotDone)

    def test_a_call_that_one_node_has_served_is_completed(self):
        def try_admit(control, caller, name, arguments, size):
            nodes.append(control)
            return control is nodes[0] or arguments["is_continued"]

        nodes = []
        self.patch(AdmissionControl, "try_admit", try_admit)
        for call in self.calls():
            self.result(call)
        self.assertGreater(len({*nodes}), 1)

    def test_an_inherited_client_fails_at_once(self):
        for call in self.crowd(10):
            call.addErrback(lambda _: None)
        self.client._kv.links.forked()
        self.assertIn("fork", str(self.failureResultOf(self.client.get_many(KEYS)).value))

    def test_an_errback_sends_nothing_while_the_client_closes(self):
        calls = [each.addErrback(lambda _: self.client.put("a", "1")) for each in self.crowd(10)]
        self.result(self.client.close())
        for call in calls:
            self.failureResultOf(call, NotDone)


class DeadPartitionTests(BusyCase):
    def setUp(self):
        super().setUp()
        self.cluster = MemoryCluster()
        self.cluster.found()
        self.clock, self.client = self.cluster.network.clock, self.cluster.client()
        self.healthy, self.dead = self.cluster.key_of(1), self.cluster.key_of(3)
        self.get(self.dead)
        self.cluster.crash(3)
        self.cluster.run(2)
        self.be_busy(0.05)
        self.result(self.client.get_many([self.healthy]))

    def assert_delays_nothing(self, call):
        call.addErrback(lambda _: None)
        healthy = self.client.get_many([self.healthy])
        self.cluster.run(0.5)
        self.successResultOf(healthy)

    def test_a_bulk_call_keeps_no_place(self):
        self.assert_delays_nothing(self.client.get_many([self.dead]))

    def test_a_scan_keeps_no_place(self):
        self.assert_delays_nothing(self.client.count(""))
