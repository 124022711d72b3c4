"""A healthy node that is slow or far away is not treated as a failed one."""

from collections import Counter

from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Get
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Connection
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.gateway.gateways import Gateways

KEYS = [b"key-%d" % at for at in range(400)]


class SlowLinkTests(SynchronousTestCase):
    def begin(self, nodes=3, partitions=16):
        self.cluster = MemoryCluster(nodes, partitions=partitions)
        self.cluster.found()
        self.network, self.result = self.cluster.network, self.cluster.network.result_of
        return self.cluster.client()

    def count_requests(self):
        counts, send = Counter(), Connection.send

        def counted(connection, call, arguments):
            counts[call.codec.command] += connection.transport.getHost().host == CLIENT_IP
            send(connection, call, arguments)

        self.patch(Connection, "send", counted)
        return counts

    def test_an_upload_is_not_rerouted_again_and_again(self):
        network, peers = Gateways(2).network, [f"{ip_of(at)}:{PORT}" for at in (1, 2)]
        kv = Client(network.host(CLIENT_IP), peers, insecure=True, timeout_seconds=20)
        network.result_of(kv.put("key", ""))
        network.bytes_per_second, counts = 125e3, self.count_requests()
        network.result_of(kv.put("key", bytes(250_000)))
        self.assertLessEqual(counts[commands.Put], 4)

    def test_large_values_are_downloaded_once(self):
        kv = self.begin()
        self.result(kv.put_many(dict.fromkeys(KEYS, bytes(30_000))))
        self.network.bytes_per_second, counts = 1.25e6, self.count_requests()
        for _ in range(2):
            self.assertTrue(all(self.result(kv.get_many(KEYS)).values()))
        self.assertEqual(counts[commands.GetMany], 2 * 3)
        self.assertLess(counts[commands.Get], 2 * len(KEYS))

    def test_a_stall_does_not_multiply_later_boxes(self):
        kv = self.begin(partitions=64)
        self.result(kv.get_many(KEYS))
        host = self.network.host(ip_of(1))
        host.freeze()
        self.network.host(CLIENT_IP).callLater(0.8, host.thaw)
        self.result(kv.get(self.cluster.key_of(1)))
        counts = self.count_requests()
        self.result(gatherResults([kv.get_many(KEYS) for _ in range(32)]))
        self.assertLess(counts[commands.GetMany], 2 * 32 * 3)

    def test_a_late_map_that_nobody_needs_ends_no_connection(self):
        kv = self.begin(nodes=1)
        self.cluster.run(0.5)
        self.network.delay_seconds = lambda *_: 0.3
        before = self.network.counts["connections"]
        for _ in range(10):
            self.result(kv.ask(self.cluster.addresses[0], commands.Status, {}))
        self.assertEqual(self.network.counts["connections"], before)

    def test_a_distant_node_is_not_silent(self):
        kv = self.begin()
        mirror = self.result(kv.mirror())
        self.network.delay_seconds = lambda *ends: (
            0.35 if {*ends} == {ip_of(2), CLIENT_IP} else 0.001
        )
        self.cluster.run(10.0)
        counts = self.count_requests()
        self.cluster.run(10.0)
        self.assertEqual((counts[commands.DescribeTopology], mirror.is_in_sync), (0, True))


class CutShortTests(DurableCase):
    size, partitions = 3, 8

    def test_a_read_that_ran_out_of_time_does_not_mislead_the_next(self):
        network = self.cluster.network
        network.delay_seconds = lambda *ends: 0.2 if CLIENT_IP in ends else 0.001
        self.cluster.run(15)
        self.result(self.client.put_many(dict.fromkeys(KEYS[:40], "v")))
        first = self.client.with_timeout(0.6).transaction(*map(Get, KEYS[:20]))
        self.assertRaises(KvtwistError, self.result, first)  # it needs two round trips of 0.4 s
        second = self.client.with_timeout(1.0).transaction(*map(Get, KEYS[20:40]))
        self.assertEqual([each.value for each in self.result(second)], [b"v"] * 20)
