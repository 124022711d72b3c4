"""Values of the largest size travel once to each follower, and disturb no other partition."""

from twisted.internet.defer import gatherResults

from kvtwist.wire.commands import Put
from tests.cluster import ip_of
from tests.durable import DurableCase
from tests.inside import partitions_of

MIB = 1 << 20


class LargeValueTests(DurableCase):
    """node-1 leads all partitions. Its links need a second for 16 MiB."""

    size = 3
    partitions = 8

    def setUp(self):
        super().setUp()
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(8)
        topology = self.cluster.nodes[1].cluster.founded()
        keys = {topology.partition_of(b"%d" % at): b"%d" % at for at in range(100)}
        self.other, *self.keys = keys.values()
        self.network = self.cluster.network
        self.network.bytes_per_second = 16 * MIB
        self.network.overhear = self.overhear
        self.bulk = self.cluster.nodes[1].peers.bulk(self.cluster.addresses[2])
        self.sent_bytes = self.buffered_bytes = 0
        self.terms = self.terms_now()

    def overhear(self, transport, data):
        if (transport.host.ip, transport.other.host.ip) == (ip_of(1), ip_of(3)):
            self.sent_bytes += len(data)
            if self.bulk.connection is not None:
                unread_bytes = self.bulk.connection._send_queue.unread_bytes
                self.buffered_bytes = max(self.buffered_bytes, unread_bytes)

    def terms_now(self):
        return {id: each.raft.term for id, each in self.replicas().all().items()}

    def begin(self, keys, size_bytes):
        """Each on a connection of its own, and without the client's retries."""
        address, arguments = (
            self.cluster.addresses[0],
            {"value": bytes(size_bytes), "timeout_ms": 20_000},
        )
        asked = [
            self.cluster.client(1).ask(address, Put, arguments | {"key": key}, 20) for key in keys
        ]
        return gatherResults(asked, consumeErrors=True)

    def finish(self, writing, other_bytes=1, seconds_max=0.05):
        """Meanwhile another partition gets writes."""
        while not writing.called:
            began = self.network.clock.now
            self.result(self.client.put(self.other, bytes(other_bytes)))
            self.assertLess(self.network.clock.now - began, seconds_max)
            self.sent_bytes -= other_bytes
            self.cluster.run(0.1)
        self.result(writing)

    def assert_calm(self, sent_bytes):
        self.cluster.run(6)
        events = self.cluster.nodes[1].events.after(0)
        self.assertEqual([each.fields for each in events if each.kind == "dropped"], [])
        self.assertEqual(self.terms_now(), self.terms)
        self.assertLess(self.sent_bytes, sent_bytes + MIB)
        self.assertLess(self.buffered_bytes, 18 * MIB)
        for id, follower in self.replicas(3).all().items():
            self.assertEqual(
                follower.partitions[0].revision, self.replicas().all()[id].partitions[0].revision
            )

    def test_one(self):
        self.finish(self.begin(self.keys[:1], 16 * MIB))
        self.assert_calm(16 * MIB)

    def test_several_at_once(self):
        """Two share a partition. The other partition's values share their link."""
        self.finish(self.begin([*self.keys[:3], self.keys[0]], 16 * MIB), 100_000, 0.2)
        self.assert_calm(64 * MIB)

    def test_many_that_need_no_fragments(self):
        self.finish(self.begin(self.keys * 3, 900_000))
        self.assert_calm(21 * 900_000)

    def test_a_follower_catches_up(self):
        """The leader probes with the value, and the slow disk delays the answer."""
        self.cluster.crash(3)
        self.finish(self.begin(self.keys[:1], 16 * MIB))
        self.cluster.start_node(3)
        self.cluster.disks[3].slow_seconds = 0.4
        self.assert_calm(16 * MIB)

    def test_a_busy_disk_is_not_slow(self):
        """It writes 20 MB a second. Its node stays the leader."""
        disk = self.cluster.disks[1]
        store = partitions_of(self.cluster.nodes[1])._store
        disk._writer.takes_seconds = lambda: 0.002 + store._sync_bytes / 20e6
        self.result(self.begin(self.keys[:2], 16 * MIB))
        self.assert_calm(32 * MIB)

    def stall(self, numbers, seconds):
        self.result(self.client.put(self.other, "ends its quiescence"))
        hosts = [self.network.host(ip_of(number)) for number in numbers]
        for host in hosts:
            host.freeze()
        self.cluster.run(seconds)
        for host in hosts:
            host.thaw()
        self.cluster.run(0.2)

    def test_nodes_that_are_short_of_cpu(self):
        """First the leader stands still, then both followers."""
        writing = self.begin(self.keys[:1], 16 * MIB)
        while self.sent_bytes < MIB:
            self.cluster.run(0.01)
        self.stall([1], 1.2)
        self.stall([2, 3], 1.2)
        self.result(writing)
        self.assert_calm(16 * MIB)
        self.stall([1], 1.2)  # without a value, that is a failure
        self.assertNotEqual(self.terms_now(), self.terms)

    def test_a_frozen_leader_is_still_replaced(self):
        self.result(self.begin(self.keys[:1], 16 * MIB))
        self.network.host(ip_of(1)).freeze()
        self.cluster.run(1.8)
        led = [id for at in (2, 3) for id, each in self.replicas(at).all().items() if each.leads]
        self.assertEqual(sorted(led), sorted(self.terms))

    def test_a_lost_connection(self):
        writing = self.begin(self.keys[:2], 16 * MIB)
        while self.sent_bytes < 4 * MIB:
            self.cluster.run(0.01)
        self.bulk.disconnect("for a test")
        self.sent_bytes = 0
        self.finish(writing)
        self.assert_calm(32 * MIB)
