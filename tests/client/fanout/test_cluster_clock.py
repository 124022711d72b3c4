"""`KV.read_clock`: bounds of the true time, whenever a write would succeed."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.client.fanout.cluster_clock import combine
from kvtwist.errors import Unavailable
from kvtwist.testing import SimulatedCluster
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.gateway.gateways import Gateways


class CombineTests(SynchronousTestCase):
    def test_table(self):
        for readings, needed, expected in (
            ([(5, 6)], 1, ((5, 6), True)),
            ([(5, 6)], 2, ((5, 6), False)),
            ([(5, 6), (6.09, 7)], 2, ((5, 7), True)),
            ([(5, 6), (6.11, 7)], 2, ((5, 7), False)),
            ([(90, 91), (5, 6), (5.5, 7)], 2, ((5, 7), True)),
            ([(5, 6), (1, 2), (5.5, 7)], 2, ((5, 7), True)),
            ([(0, 9), (5, 6), (5.5, 7)], 2, ((5, 7), True)),  # a slow node widens nothing
            ([(5, 6), (1, 2), (8, 9)], 2, ((1, 9), False)),
            ([(1, 2), (1, 2), (5, 6), (5, 6)], 3, ((1, 6), False)),
            ([(1, 2), (1, 2), (5, 6), (5, 6), (5, 7)], 3, ((5, 7), True)),
        ):
            self.assertEqual(combine(readings, needed), expected, readings)


class Case(SynchronousTestCase):
    def reading(self, key=b"key"):
        return Deferred.fromCoroutine(self.kv._kv.read_clock(key))

    def read(self, key=b"key"):
        """The bounds minus the true time, and the seconds that the call took."""
        clock = self.network.clock
        began = clock.now
        reading = self.reading(key).addCallback(lambda bounds: (bounds, clock.now))
        bounds, now = self.network.result_of(reading)
        return bounds and (bounds[0] - now, bounds[1] - now), now - began

    def assert_right(self, seconds_max, key=b"key"):
        (low, high), seconds = self.read(key)
        self.assertTrue(-0.02 < low <= 0 <= high < 0.02, (low, high))
        self.assertLess(seconds, seconds_max)


class ReplicaTests(Case):
    def start(self, size=3):
        self.cluster = DurableCluster(size, 2)
        self.network = self.cluster.network
        self.cluster.found()
        self.kv = self.cluster.client()
        self.network.result_of(self.kv.topology())

    def cut_off(self, number):
        for other in {CLIENT_IP, *map(ip_of, (1, 2, 3))} - {ip_of(number)}:
            self.enterContext(self.network.cut(ip_of(number), other))

    def test_one_wrong_clock(self):
        self.start()
        for number in (1, 2, 3):
            for error in (-3600, 0.2):
                self.cluster.wall_errors = {number: error}
                self.assert_right(0.1)

    def test_a_silent_node_costs_no_time(self):
        self.start()
        self.cut_off(1)
        self.assert_right(0.1)

    def test_a_client_drifts_while_it_waits_for_a_silent_node(self):
        """Seed 322482150 of the simulator ``recipes`` ran a job 9 ms early."""
        self.start()
        self.cut_off(1)
        for number, (rate, error) in enumerate(((1.05, 60), (0.95, -60))):
            host = self.network.boot(f"127.0.9.{number + 1}", rate)
            self.kv = Client(host, map(str, self.kv._kv.links.named), insecure=True)
            self.network.result_of(self.kv.topology())
            self.cluster.wall_errors = {2: error}
            with self.network.cut(ip_of(1), host.ip):
                (low, high), _ = self.read()
            self.assertTrue(low <= 0 <= high, (low, high))

    def test_no_agreement(self):
        self.start()
        self.cut_off(1)
        self.cluster.wall_errors = {2: 60}
        (low, high), seconds = self.read()
        self.assertEqual((round(low), round(high), seconds < 1), (0, 60, True))

    def test_through_tunnels(self):
        self.start()
        for number in (2, 3):
            self.enterContext(self.network.cut(CLIENT_IP, ip_of(number)))
        self.kv = self.cluster.client(1)
        (low, high), seconds = self.read()  # the reading of node-1 ages while a tunnel opens
        self.assertLess(seconds, 5)
        self.assertTrue(-0.03 < low <= 0 <= high < 0.03, (low, high))
        self.assert_right(0.1)

    def test_outage(self):
        self.start()
        self.cluster.crash(1)
        self.cut_off(2)
        self.kv = self.kv.with_timeout(3)
        failing, cancelled = self.reading(), self.reading()
        self.network.run(2.9)
        self.assertNoResult(failing)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.network.run(0.3)
        self.failureResultOf(failing, Unavailable)

    def test_short_outage(self):
        self.start()
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.network.clock.after(1, self.cluster.start_node, 1)
        self.assert_right(5)


class MemoryTests(Case):
    def test_owner_of_the_whole_key(self):
        cluster = MemoryCluster()
        self.network = cluster.network
        cluster.found()
        for number in (1, 2, 3):
            cluster.wall_errors = {other: 60 for other in (1, 2, 3) if other != number}
            self.kv = cluster.client().with_prefix("key-")
            self.assert_right(0.1, cluster.key_of(number).removeprefix("key-").encode())


class GatewayTests(Case):
    def test_one_of_two(self):
        for number in (1, 2):
            for is_killed in (True, False):
                gateways = Gateways(2)
                self.network, self.kv = gateways.network, gateways.client(1, 2)
                self.network.result_of(self.kv.put("key", "value"))
                self.assert_right(0.1)
                if is_killed:
                    self.network.crash(ip_of(number))
                else:
                    self.network.host(ip_of(number)).freeze()
                self.assert_right(1)


class SimulatedClusterTests(SynchronousTestCase):
    def test_clock_runs_on_while_the_node_is_down(self):
        cluster = self.enterContext(SimulatedCluster(1, groups="each"))
        context, node = cluster.client()._kv, cluster.node("node-1")

        def offset():
            return cluster.run(context.read_clock(b"key"))[0] - context.wall_seconds()

        before = offset()
        cluster.run(node.stop())
        cluster.advance(20)
        node.start()
        self.assertApproximates(offset(), before, 0.1)
        node._machine.wall_error_seconds = 7
        self.assertApproximates(offset(), before + 7, 0.1)
