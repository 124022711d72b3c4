"""Heartbeats and small requests between nodes are not delayed by large values."""

from __future__ import annotations

from collections import defaultdict

from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.client.connections.route_tunnel import RouteTunnel
from kvtwist.errors import OutcomeUnknown
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.wire.amp.boxes import BoxLimits, BoxReader, write_box
from kvtwist.wire.codecs.fragments import FRAGMENT_BYTES_MAX
from kvtwist.wire.commands import Ping
from kvtwist.wire.link.link import Link
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of
from tests.simulated import LATENCY_SECONDS

VALUE = bytes(16 << 20)
BYTES_PER_SECOND = 16 << 20
FRAGMENT_SECONDS = FRAGMENT_BYTES_MAX / BYTES_PER_SECOND
SLACK_SECONDS = 10 * LATENCY_SECONDS + 0.01
"""For the network's latency, and the steps in which the tests look."""
WIDE_OPEN = BoxLimits(box_bytes_max=1 << 30, box_pairs_max=1 << 30)


class BoxLengths:
    """The length of each box that one node sends to another."""

    def __init__(self) -> None:
        self.lengths: list[int] = []
        self._readers: dict[SimulatedTransport, BoxReader] = defaultdict(
            lambda: BoxReader(WIDE_OPEN)
        )

    def overhear(self, transport: SimulatedTransport, data: bytes) -> None:
        """Called with all bytes that are sent."""
        if CLIENT_IP not in (transport.host.ip, transport.other.host.ip):
            boxes = self._readers[transport].feed(data)
            self.lengths += [len(write_box(box)) for box in boxes]


class HeartbeatTests(SynchronousTestCase):
    """A network in which a value of 16 MiB takes a second from node to node.

    :ivar client: connects to node-1 only, so node-1 forwards requests for keys of node-2.
    """

    def setUp(self) -> None:
        self.cluster = MemoryCluster(size=2)
        self.network = self.cluster.network
        self.boxes = BoxLengths()
        self.network.overhear = self.boxes.overhear
        self.cluster.found()
        self.network.bytes_per_second = BYTES_PER_SECOND
        self.key, self.other_key = self.cluster.key_of(2), self.cluster.key_of(2, "other")
        self.client = self.connected()
        self.small_client = self.connected()
        self.peers = self.cluster.nodes[1].peers

    def connected(self) -> Client:
        """A client with a connection to node-1 only, and no tunnel."""
        self.patch(RouteTunnel, "need", lambda *_: None)
        client = self.cluster.client(1, timeout_seconds=30.0)
        self.enterContext(self.network.cut(CLIENT_IP, ip_of(2)))
        self.network.result_of(client.get(self.key))
        return client

    def write(self) -> None:
        """Start to send a large value from node-1 to node-2."""
        self.writing = self.client.put(self.key, VALUE)
        self.cluster.run(1.2)

    def seconds_to_answer(self, link: Link) -> float:
        """How long a ping on *link* takes."""
        started = self.network.clock.now
        self.network.result_of(link.call(Ping, {}, 10.0))
        return self.network.clock.now - started

    def test_the_control_link_is_not_delayed(self) -> None:
        """A ping on the control link takes no longer while a large value is sent."""
        self.write()
        (control,) = self.peers.control()
        for _ in range(20):
            self.assertLess(self.seconds_to_answer(control), SLACK_SECONDS)
        self.assertNoResult(self.writing)

    def test_bulk_waits_for_a_fragment(self) -> None:
        """A ping on the bulk link waits for the fragments that are on their way, and not for the
        whole value."""
        self.write()
        bulk = self.peers.bulk(self.cluster.addresses[1])
        waits = [self.seconds_to_answer(bulk) for _ in range(8)]
        self.assertNoResult(self.writing)
        self.assertLess(max(waits), FRAGMENT_SECONDS + SLACK_SECONDS)
        self.assertGreater(max(waits), FRAGMENT_SECONDS / 4)

    def test_no_large_box(self) -> None:
        """No request or answer between nodes is longer than a fragment, however large the
        value is."""
        self.network.result_of(
            gatherResults([self.client.put(key, VALUE) for key in (self.key, self.other_key)])
        )
        sent = len(self.boxes.lengths)
        self.assertGreater(sum(self.boxes.lengths), 2 * len(VALUE))
        for key in (self.key, self.other_key):
            record = self.network.result_of(self.client.get(key))
            self.assertEqual(record.value, VALUE)
        self.assertGreater(sum(self.boxes.lengths[sent:]), 2 * len(VALUE))
        self.assertLessEqual(max(self.boxes.lengths), FRAGMENT_BYTES_MAX)

    def test_small_requests_overtake(self) -> None:
        """A small forwarded read is answered before a large value has been sent completely."""
        writing = [self.client.put(key, VALUE) for key in (self.key, self.other_key)]
        self.cluster.run(1.2)
        for _ in range(5):
            started = self.network.clock.now
            self.network.result_of(self.small_client.get(self.cluster.key_of(2, "small")))
            took = self.network.clock.now - started
            self.assertLess(took, 2 * FRAGMENT_SECONDS + 2 * SLACK_SECONDS)
        self.assertNoResult(writing[1])
        for each in writing:
            self.network.result_of(each)

    def test_a_connection_lost_within_a_value(self) -> None:
        """When the connection is lost within a large value, the write is not reported as done, and
        the next value is stored correctly."""
        self.write()
        bulk = self.peers.bulk(self.cluster.addresses[1])
        assert bulk.connection is not None
        bulk.connection.abort()
        self.cluster.run(2.0)
        self.failureResultOf(self.writing, OutcomeUnknown)
        self.assertIsNone(self.network.result_of(self.client.get(self.key)))
        self.network.result_of(self.client.put(self.key, VALUE))
        record = self.network.result_of(self.client.get(self.key))
        self.assertEqual(record.value, VALUE)
