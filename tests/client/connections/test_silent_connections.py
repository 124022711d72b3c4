"""Silence can be the fault of a connection, of its peer, or of the distance."""

from twisted.internet.defer import gatherResults

from kvtwist.node.port import admission
from kvtwist.wire.link import link
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase


class SilenceCase(DurableCase):
    def setUp(self):
        super().setUp()
        self.network = self.cluster.network
        self.put("a", "0")

    def connections(self):
        return [each.connection for each in self.client._kv.links.connected_links()]


class ForgottenFlowTests(SilenceCase):
    size, groups = 3, "each"

    def assert_no_call_fails(self):
        for number in range(10):
            self.cluster.run(9.13)
            for end in self.network.open_transports():
                end.loses_data |= bool(number % 2) or CLIENT_IP in (end.host.ip, end.other.host.ip)
            calls = [*map(self.client.increment, "abc"), *map(self.client.get, "def")]
            self.result(gatherResults(calls, consumeErrors=True))
        self.assertEqual({*map(self.get, "abc")}, {b"10"})

    def test_no_call_fails(self):
        self.assert_no_call_fails()

    def test_no_call_of_a_client_with_rare_pings_fails(self):
        self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", 0)
        self.assert_no_call_fails()


class OneLogTests(ForgottenFlowTests):
    groups = "one"


class OneNodeTests(SilenceCase):
    size = 1

    def new_connections_in_a_pause(self):
        before, made, make = self.connections(), [], link.SecondConnection
        self.patch(link, "SecondConnection", lambda *given: made.append(1) or make(*given))
        call, host = self.client.get("a"), self.network.host(ip_of(1))
        host.freeze()
        self.cluster.run(3.5)
        host.thaw()
        self.result(call)
        self.cluster.run(2)
        self.assertEqual(self.connections(), before)
        self.assertEqual(len(self.network.transports(CLIENT_IP, ip_of(1))), 1)
        return len(made)

    def test_a_pause_costs_one_more_connection_and_keeps_the_first(self):
        self.assertEqual([self.new_connections_in_a_pause() for _ in range(2)], [1, 1])

    def test_a_busy_node_gets_no_second_connection(self):
        self.patch(link.Link, "is_busy", True)
        self.assertEqual(self.new_connections_in_a_pause(), 0)

    def test_closing_ends_the_second_connection(self):
        self.network.host(ip_of(1)).freeze()
        self.cluster.run(2.5)
        self.assertEqual(len(self.network.transports(CLIENT_IP, ip_of(1))), 2)
        self.result(self.client.close())
        self.cluster.run(0.01)
        self.assertEqual(self.network.transports(CLIENT_IP, ip_of(1)), [])

    def test_a_round_trip_of_over_a_second(self):
        self.network.delay_seconds, reports = lambda *_: 0.6, []
        self.client = self.cluster.client(timeout_seconds=15, on_call=reports.append)
        self.assertEqual(self.get("a"), b"0")
        count = self.network.counts["connections"]
        self.cluster.run(10)
        self.put("a", "1")
        self.assertEqual((reports[-1].attempts, self.network.counts["connections"]), (1, count))
