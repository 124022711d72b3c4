"""A client spares busy nodes its pings, and still notices a frozen node or new members in time."""

import contextlib

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import Refused, Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.port import admission
from kvtwist.wire.commands import GetEpoch, Ping
from kvtwist.wire.connection.calls import CallsInFlight
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.durable import DurableCluster


class PingTests(SynchronousTestCase):
    def setUp(self):
        self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", 0)
        self.start(idle_seconds_max=1)

    def start(self, **limits):
        self.cluster = MemoryCluster(2, Limits(**limits), partitions=2)
        self.network = self.cluster.network
        self.cluster.start()
        self.network.run(2.0)
        self.kv, self.key = self.cluster.client(), self.cluster.key_of(1)
        self.network.result_of(self.kv.get(self.key))
        self.network.run(2.0)
        self.link = self.kv._kv.links.to(self.cluster.addresses[0]).direct
        self.sent = self.commands_of(self.link)
        self.sent_to_other = self.commands_of(self.kv._kv.links.to(self.cluster.addresses[1]))

    def commands_of(self, link):
        sent, send = [], link.connection.send
        link.connection.send = lambda call, rest: (
            sent.append(call.codec.command) or send(call, rest)
        )
        return sent

    def cut(self):
        self.enterContext(self.network.cut(CLIENT_IP, ip_of(1)))

    def assert_noticed_in_time(self):
        self.network.run(1.55)
        self.assertTrue(self.link.silence.is_noted)
        self.network.run(0.5)
        self.assertTrue(self.link.is_quiet)
        self.network.run(3.0)
        self.assertIsNone(self.link.connection)

    def test_an_idle_client_sends_little_to_busy_nodes_and_stays_connected(self):
        self.patch(CallsInFlight, "is_peer_busy", True)
        connection = self.link.connection
        self.network.run(40.0)
        self.assertIs(self.link.connection, connection)
        self.assertEqual((len(self.sent), len(self.sent_to_other)), (10, 10))

    def test_a_node_with_many_connections_gets_half_as_much(self):
        self.start(idle_seconds_max=admission.RARE_PINGS_IDLE_SECONDS_MIN)
        self.network.run(40.0)
        self.assertEqual((self.sent, self.sent_to_other), ([Ping] * 5, [GetEpoch] * 5))

    def test_pings_follow_the_number_of_connections(self):
        self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", 100)
        self.start()
        for threshold, pings in ((0, 0), (100, 16)):
            self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", threshold)
            self.network.run(16.0)
            self.sent_to_other.clear()
            self.network.run(16.0)
            self.assertEqual(self.sent_to_other.count(Ping), pings)

    def test_answers_replace_pings(self):
        for _ in range(30):
            self.network.result_of(self.kv.get(self.key))
            self.network.run(0.4)
        self.assertNotIn(Ping, self.sent)

    def test_busy_nodes_are_rarely_asked_for_the_epoch(self):
        self.patch(CallsInFlight, "is_peer_busy", True)
        self.network.run(16.0)
        self.assertEqual(self.sent_to_other.count(GetEpoch), 2)

    def test_a_wait_notices_a_silent_node_even_if_that_was_busy(self):
        self.start(idle_seconds_max=admission.RARE_PINGS_IDLE_SECONDS_MIN)
        self.patch(CallsInFlight, "is_peer_busy", True)
        self.kv.wait(self.key, 0)
        self.network.run(2.0)
        self.network.result_of(self.kv.get(self.key))
        self.cut()
        self.assert_noticed_in_time()

    def test_a_short_call_notices_a_silent_node(self):
        self.start(idle_seconds_max=admission.RARE_PINGS_IDLE_SECONDS_MIN)
        self.cut()
        getting = self.kv.with_timeout(0.1).get(self.key)
        self.assert_noticed_in_time()
        self.failureResultOf(getting, Unavailable)

    def test_an_idle_client_gives_up_a_silent_node(self):
        self.cut()
        self.network.run(5.0)
        self.assertIsNone(self.link.connection)


class PollTests(SynchronousTestCase):
    def test_idle_clients_learn_of_a_new_member_within_a_second(self):
        cluster, clients = DurableCluster(1, 1, replicas=1), []
        cluster.found()
        for _ in range(4):
            clients.append(cluster.client(1))
            cluster.run(1.0)
        cluster.run(15.0)
        cluster.disks[2] = type(cluster.disks[1])()
        cluster.start_node(2, founders=(), join=cluster.addresses)
        cluster.run(1.2)
        self.assertEqual([len(each._kv.links.followed.members) for each in clients], [2] * 4)

    def test_idle_clients_follow_the_fastest_replacement_of_all_members(self):
        self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", 0)
        cluster, clients = DurableCluster(1, 1, replicas=1), []
        cluster.found()
        result = cluster.network.result_of
        for _ in range(8):  # in each phase of the polls
            clients.append(cluster.client(1))
            cluster.run(1.0)
        cluster.run(15.0)
        cluster.disks[2] = type(cluster.disks[1])()
        cluster.start_node(2, founders=(), join=cluster.addresses)
        admin, began = cluster.client(1), cluster.network.clock.now
        while "node-1" not in cluster.fatal_errors:
            self.assertLess(cluster.network.clock.now, began + 60)
            with contextlib.suppress(Refused):  # until node-2 has joined
                result(admin.change_map("decommission", "node-1"))
            cluster.run(0.1)
        cluster.crash(1)
        self.assertEqual([result(each.get("a")) for each in clients], [None] * 8)
