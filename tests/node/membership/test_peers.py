"""The connections between nodes: two to each peer, for different traffic."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.errors import NoAnswer, NotSent
from kvtwist.node.membership.peers import Peers
from kvtwist.service import Node
from kvtwist.wire.commands import (
    CompareAndSet,
    Delete,
    Get,
    GetBootstrapState,
    GetMany,
    Hello,
    Ping,
    Put,
    PutMany,
)
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Arguments, Connection, responders
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.link import Link
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.simulated import LATENCY_SECONDS, Network

Command = type[amp.Command]
DATA = {Get, Put, Delete, CompareAndSet, GetMany, PutMany}


class TrafficTests(SynchronousTestCase):
    """Which commands use which connection, in whole clusters.

    :ivar asked: the commands on each connection that a node has opened.
    """

    def setUp(self) -> None:
        self.asked: dict[Connection, list[Command]] = defaultdict(list)
        send = Connection.send

        def noted(connection: Connection, call: Call, arguments: Arguments) -> None:
            if connection.transport.getHost().host != CLIENT_IP:
                self.asked[connection].append(call.codec.command)
            send(connection, call, arguments)

        self.patch(Connection, "send", noted)
        self.cluster = MemoryCluster()
        self.cluster.found()

    def forward_everything(self) -> None:
        """Have each node forward all kinds of requests to each other node."""
        host = self.cluster.network.host(CLIENT_IP)
        for address in self.cluster.addresses:
            link = Link(host, address, Handshake, lambda: 0.5, Timeouts(host))
            link.start()
            self.result(link.when_attempt_ended(1.0))
            for owner in (1, 2, 3):
                self.forwarded(link, self.cluster.key_of(owner).encode())
            self.result(link.stop())

    def forwarded(self, link: Link, key: bytes) -> None:
        """Send a request of each kind."""
        arguments: dict[Command, Arguments] = {
            Put: {"key": key, "value": b"v"},
            Get: {"key": key},
            CompareAndSet: {"key": key, "value": b"w", "version": 0},
            Delete: {"key": key},
            PutMany: {"keys": [key], "values": [b"v"]},
            GetMany: {"keys": [key]},
        }
        self.assertEqual({*arguments}, DATA)
        for command, said in arguments.items():
            self.result(link.call(command, said, 5.0))

    def result(self, deferred: Deferred[Any]) -> Any:
        return self.cluster.network.result_of(deferred)

    def ends(self, connection: Connection) -> tuple[str, str]:
        """The two nodes that a connection joins: which one has opened it, and the other one."""
        transport = connection.transport
        return transport.getHost().host, transport.getPeer().host

    def test_two_connections_to_each_peer(self) -> None:
        """Each node has two connections to each other one, and opens no more for requests."""
        self.forward_everything()
        pairs = sorted(self.ends(connection) for connection in self.asked)
        ips = [ip_of(number) for number in (1, 2, 3)]
        expected = [(one, other) for one in ips for other in ips if one != other for _ in range(2)]
        self.assertEqual(pairs, expected)

    def assert_separate(self) -> None:
        """Bulk connections carry forwarded requests and pings only. Control connections carry none
        of these requests."""
        control = {link.connection for node in self.nodes() for link in node.peers.control()}
        bulk = {*self.asked} - control
        self.assertEqual((len(control), len(bulk)), (6, 6))
        for connection, said in self.asked.items():
            if connection in control:
                self.assertEqual({*said} - {Hello, GetBootstrapState, Ping}, set())
            else:
                self.assertEqual({*said} - {Hello, Ping}, DATA)

    def nodes(self) -> list[Node]:
        return [*self.cluster.nodes.values()]

    def test_traffic_is_separate(self) -> None:
        """Forwarded requests and heartbeats use different connections, so a large value delays no
        heartbeat."""
        self.forward_everything()
        self.assert_separate()

    def test_bootstrap(self) -> None:
        """The bootstrap uses the control connections too."""
        for node in self.nodes():
            for link in node.peers.control():
                assert link.connection is not None
                self.assertIn(GetBootstrapState, self.asked[link.connection])
                bulk = node.peers.bulk(link.address).connection
                assert bulk is not None
                self.assertNotIn(GetBootstrapState, self.asked[bulk])

    def test_handshake_comes_first(self) -> None:
        """`Hello` is the first command on each connection."""
        self.forward_everything()
        for said in self.asked.values():
            self.assertEqual((said[0], said.count(Hello)), (Hello, 1))

    def test_pings(self) -> None:
        """T8: both connections are checked with pings, so a dead peer is detected on each."""
        before = {connection: len(said) for connection, said in self.asked.items()}
        self.cluster.run(10.0)
        self.assertEqual(len(before), 12)
        for connection, count in before.items():
            self.assertGreaterEqual(self.asked[connection][count:].count(Ping), 9)
            self.assertEqual({*self.asked[connection][count:]}, {Ping})

    def test_crash_and_return(self) -> None:
        """After a crash and a restart, both connections to the node are there again."""
        self.cluster.crash(2)
        self.cluster.run(1.0)
        for number in (1, 3):
            (problem,) = self.cluster.nodes[number].peers.unreachable()
            self.assertEqual(problem, "10.0.0.2:8001 (connection refused)")
        self.cluster.start(2)
        self.cluster.run(2.0)
        for node in self.nodes():
            self.assertEqual(node.peers.unreachable(), [])
        for connection in [*self.asked]:
            if not connection.connected or self.ends(connection)[0] == ip_of(2):
                del self.asked[connection]
        self.cluster.run(2.0)
        self.forward_everything()
        self.assert_separate()

    def test_stopped_cluster(self) -> None:
        """T11: stopped nodes leave no connection and no timer."""
        self.forward_everything()
        stopping = [node.stopService() for node in self.cluster.nodes.values()]
        for stopped in stopping:
            self.result(stopped)
        self.cluster.run(10 * LATENCY_SECONDS)
        self.assertEqual(self.cluster.network.open_transports(), [])
        self.assertEqual(self.cluster.network.timers(), [])


class PeersTests(SynchronousTestCase):
    """`Peers` by itself, and two fake listeners. Each test checks at its end that nothing is
    left."""

    def setUp(self) -> None:
        self.network = Network()
        self.host = self.network.host("10.0.9.9")
        self.addresses = [Address(ip_of(number), PORT) for number in (1, 2)]
        self.late: list[Deferred[Arguments]] = []
        self.made: list[Connection] = []
        self.timeouts = Timeouts(self.host)
        self.peers = Peers(
            self.host, self.addresses, Handshake, lambda: 0.5, self.timeouts, DEFAULT_LIMITS
        )

    def listen(self, number: int, mute: bool = False) -> None:
        """Start a listener. A mute one does not answer `Hello`."""

        def hello(_: Connection, __: Arguments) -> Arguments | Deferred[Arguments]:
            return wait(_, __) if mute else Handshake().arguments()

        def wait(_: Connection, __: Arguments) -> Deferred[Arguments]:
            self.late.append(Deferred())
            return self.late[-1]

        table = responders({Hello: hello, Ping: lambda _, __: {}, Get: wait})

        class Listening(Factory):
            noisy = False

            def buildProtocol(factory, _: object) -> Connection:  # noqa: N805
                self.made.append(Connection(Timeouts(self.network.host(ip_of(number))), table))
                return self.made[-1]

        self.network.host(ip_of(number)).listenTCP(PORT, Listening())

    def assert_nothing_left(self) -> None:
        """Stop, and check that there is no connection and no timer."""
        self.network.result_of(self.peers.stop(), 5.0)
        self.network.run(10 * LATENCY_SECONDS)
        self.assertEqual(self.network.open_transports(), [])
        self.assertEqual(self.network.timers(), [])
        made = len(self.made)
        self.network.run(60.0)
        self.assertEqual(len(self.made), made, "dialled again after the stop")

    def test_two_links_each(self) -> None:
        """There are two links to each peer."""
        control = {link.address: link for link in self.peers.control()}
        self.assertEqual([*control], self.addresses)
        for address in self.addresses:
            self.assertIs(self.peers.bulk(address), self.peers.bulk(address))
            self.assertIsNot(self.peers.bulk(address), control[address])
            self.assertEqual(self.peers.bulk(address).address, address)
        self.assertRaises(KeyError, self.peers.bulk, Address("10.9.9.9", PORT))

    def test_unreachable(self) -> None:
        """Exactly the peers that cannot be reached are reported."""
        self.assertEqual(
            self.peers.unreachable(), [f"{address} (not tried yet)" for address in self.addresses]
        )
        self.listen(1)
        self.peers.start()
        self.network.run(0.5)
        self.assertEqual(self.peers.unreachable(), ["10.0.0.2:8001 (connection refused)"])
        self.listen(2)
        self.network.run(2.0)
        self.assertEqual(self.peers.unreachable(), [])
        self.network.crash(ip_of(1))
        self.network.run(0.5)
        self.assertEqual(self.peers.unreachable(), ["10.0.0.1:8001 (connection refused)"])
        self.assert_nothing_left()

    def test_stop_before_start(self) -> None:
        """T11: `Peers` can be stopped before it is started."""
        self.assert_nothing_left()

    def test_stop_at_any_moment(self) -> None:
        """T11: `Peers` can be stopped while it connects, during the handshake, and just after
        it."""
        for tenths in range(60):
            self.setUp()
            self.listen(1)
            self.listen(2, mute=True)
            self.peers.start()
            self.network.run(tenths * LATENCY_SECONDS / 10)
            self.assert_nothing_left()

    def test_stop_while_nobody_listens(self) -> None:
        """It can be stopped between two attempts to connect."""
        for seconds in (0.0005, 0.003, 0.02, 0.1, 1.0, 5.0):
            self.setUp()
            self.peers.start()
            self.network.run(seconds)
            self.assert_nothing_left()

    def test_stop_while_nobody_answers_the_dial(self) -> None:
        """It can be stopped while an attempt to connect gets no answer."""
        with self.network.cut("10.0.9.9", ip_of(1)):
            self.peers.start()
            self.network.run(0.5)
            self.assert_nothing_left()

    def test_stop_when_idle(self) -> None:
        """It can be stopped when it has been idle for a while."""
        self.listen(1)
        self.listen(2)
        self.peers.start()
        self.network.run(30.0)
        self.assertEqual(len(self.made), 4)
        self.assert_nothing_left()

    def test_stop_with_requests_in_flight(self) -> None:
        """C1: when it is stopped, all requests end at once. The outcome of those that were sent is
        unknown. The others are not done."""
        self.listen(1)
        self.peers.start()
        self.network.run(0.5)
        there, nowhere = (self.peers.bulk(address) for address in self.addresses)
        ends: list[Any] = []
        sent = there.call(Get, {"key": b"k"}, 5.0)
        settling = nowhere.when_attempt_ended(5.0)
        for deferred in (sent, settling):
            deferred.addBoth(ends.append)
        self.network.run(0.01)
        self.assertEqual((len(self.late), len(ends)), (1, 0))
        self.assert_nothing_left()
        self.assertCountEqual([end and end.type for end in ends], [NoAnswer, None])

    def test_nothing_starts_after_the_stop(self) -> None:
        """A request after the stop fails, and opens no connection."""
        self.listen(1)
        self.peers.start()
        self.network.run(0.5)
        stopped = self.peers.stop()
        link = self.peers.bulk(self.addresses[0])
        self.network.result_of(stopped)
        self.failureResultOf(link.call(Get, {"key": b"k"}, 5.0), NotSent)
        self.assert_nothing_left()
