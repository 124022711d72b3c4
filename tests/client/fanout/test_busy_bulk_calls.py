"""Calls that need several nodes, while those refuse requests for lack of CPU time."""

from twisted.internet.defer import CancelledError

from kvtwist.errors import ManyFailed, NotDone, NotLeader, Unavailable
from kvtwist.node.requests.scans import Scans
from kvtwist.wire.overload.admission_control import AdmissionControl
from tests.client.sending.test_busy_nodes import BusyCase
from tests.cluster import CLIENT_IP, MemoryCluster
from tests.durable import DurableCase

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

    def offered_pages(self):
        """Return a list that receives the arguments of each request for pages."""

        def try_admit(control, caller, name, arguments, size):
            if name == b"ScanMany":
                offered.append({**arguments})
            return True

        offered = []
        self.patch(AdmissionControl, "try_admit", try_admit)
        return offered

    def has_priority_after_redirects(self):
        def redirect(scans, number, wanted):
            if len(offered) <= self.size:
                raise NotLeader("it has handed over")
            return read(scans, number, wanted)

        offered, read = self.offered_pages(), Scans._read
        self.patch(Scans, "_read", redirect)
        self.assertEqual(self.result(self.client.count("")), 8)
        self.assertGreater(len(offered), self.size)
        return offered[self.size]["is_continued"]

    def test_a_redirected_scan_has_priority(self):
        self.assertTrue(self.has_priority_after_redirects())

    def test_a_redirected_scan_of_a_refused_client_has_no_priority(self):
        for call in self.crowd(0.2):
            self.result(call)
        self.assertFalse(self.has_priority_after_redirects())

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


class SaturatedDiskTests(DurableCase):
    size, groups = 3, "each"

    def setUp(self):
        def init(control, *arguments, **options):
            real_init(control, *arguments, **options)
            control._is_engine_full = lambda: self.is_saturated

        def count(scans, *arguments):
            self.reads += 1
            return real_count(scans, *arguments)

        real_init, real_count = AdmissionControl.__init__, Scans._count
        self.is_saturated, self.reads = False, 0
        self.patch(AdmissionControl, "__init__", init)
        self.patch(Scans, "_count", count)
        super().setUp()
        self.result(self.client.put_many(dict.fromkeys(KEYS, "")))

    def saturate_for(self, seconds):
        self.is_saturated = True
        self.cluster.network.clock.after(seconds, lambda _: setattr(self, "is_saturated", False), 0)

    def test_a_refused_scan_waits_for_nearly_all_its_time(self):
        self.saturate_for(2.8)
        self.assertEqual(self.result(self.client.with_timeout(3).count("")), 8)

    def test_nothing_is_read_for_a_refused_scan_after_its_timeout(self):
        self.saturate_for(3.25)
        call = self.client.with_timeout(3).count("")
        self.cluster.run(5)
        self.failureResultOf(call, Unavailable)
        self.assertEqual(self.reads, 0)

    def test_a_client_that_was_blocked_takes_a_late_answer(self):
        host = self.cluster.network.host(CLIENT_IP)
        self.saturate_for(1.3)
        call = self.client.with_timeout(1).count("")
        self.cluster.run(0.01)
        host.freeze()
        self.cluster.run(1.5)
        host.thaw()
        self.assertEqual(self.result(call), 8)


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
