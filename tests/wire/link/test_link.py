"""Links: they connect, make the handshake, watch the peer and connect again, whatever the other end
does."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import (
    IHostnameResolver,
    IHostResolution,
    IReactorPluggableNameResolver,
)
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import LogLevel, capturedLogs
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.errors import HelloRefused, KvtwistError, NoAnswer, NotSent, Refused
from kvtwist.testing.network import Host
from kvtwist.wire.commands import PROTOCOL_VERSION, Get, Hello, Ping, RaftMessages
from kvtwist.wire.connection.connection import Arguments, Connection, Responder, responders
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.intervals import DEFAULT_TIMES, LinkTimes
from kvtwist.wire.link.link import Link
from tests.simulated import LATENCY_SECONDS, Network

HERE, THERE, ELSEWHERE = "10.0.0.1", "10.0.0.2", "10.0.0.3"
PORT = 8001
ADDRESS = Address(THERE, PORT)
CLUSTER = "c" * 32
NODE = Handshake(cluster_id=CLUSTER, name="node-2", identity="b" * 32, address=str(ADDRESS))

HTTP_WORDS = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n"


class Peer(Factory):
    """A node that listens on a host.

    :ivar hello: its answer to a `Hello`.
    :ivar met: when each connection was made.
    :ivar heard: the handshakes that it got.
    """

    noisy = False

    def __init__(self, host: Host) -> None:
        self.host = host
        self.hello: Callable[[Handshake], Any] = lambda _: NODE.arguments()
        self.connections: list[Connection] = []
        self.met: list[float] = []
        self.heard: list[Handshake] = []
        self._port = host.listenTCP(PORT, self)

    def buildProtocol(self, addr: object) -> Connection:
        def hello(_: Connection, arguments: Arguments) -> Any:
            self.heard.append(Handshake.from_arguments(arguments))
            return self.hello(self.heard[-1])

        table: dict[Any, Responder] = {Hello: hello, Ping: lambda _, __: {}}
        connection = Connection(Timeouts(self.host), responders(table))
        self.connections.append(connection)
        self.met.append(self.host.seconds())
        return connection

    def close(self) -> None:
        """Stop to listen, and close all connections."""
        self._port.stopListening()
        for connection in self.connections:
            connection.close()


class UnknownNode(Factory):
    """A program that is not a node.

    :param greeting: what it sends first.
    :param answer: what it sends after it has received something. Then it closes the connection.
    """

    noisy = False

    def __init__(self, greeting: bytes = b"", answer: bytes = b"") -> None:
        self.greeting = greeting
        self.answer = answer
        self.met = 0

    def buildProtocol(self, addr: object) -> Protocol:
        self.met += 1
        return _Strange(self)


class _Strange(Protocol):
    transport: Any

    def __init__(self, unknown_node: UnknownNode) -> None:
        self._unknown_node = unknown_node

    def connectionMade(self) -> None:
        if self._unknown_node.greeting:
            self.transport.write(self._unknown_node.greeting)

    def dataReceived(self, data: bytes) -> None:
        if self._unknown_node.answer:
            self.transport.write(self._unknown_node.answer)
            self.transport.loseConnection()


class LinkTestCase(SynchronousTestCase):
    """A link from one host to another.

    :ivar problems: the time and the text of each change of `Link.problem`.
    """

    times = DEFAULT_TIMES

    def setUp(self) -> None:
        self.network = Network()
        self.here = self.network.host(HERE)
        self.there = self.network.host(THERE)
        self.random = 0.5
        self.mine = Handshake()
        self.problems: list[tuple[float, str]] = []
        self.link = self.make_link()

    def make_link(self, host: Host | None = None, address: Address = ADDRESS) -> Link:
        reactor = host or self.here
        link = Link(
            reactor,
            address,
            lambda: self.mine,
            lambda: self.random,
            Timeouts(reactor),
            times=self.times,
        )
        link.on_change(
            lambda changed: self.problems.append((self.network.clock.now, changed.problem))
        )
        return link

    def connected(self) -> Connection:
        """The link's connection. It must exist."""
        assert self.link.connection is not None, self.link.problem
        self.assertEqual((self.link.problem, self.link.refused), ("", None))
        self.assertEqual(self.network.result_of(self.link.call(Ping, {}, 1.0)), {})
        return self.link.connection

    def assert_stops(self) -> None:
        """The link stops, and leaves nothing behind."""
        stopped: list[Any] = []
        self.link.stop().addBoth(stopped.append)
        self.network.run(1.0)
        self.assertEqual(stopped, [None])
        self.assertEqual(self.network.timers(), [])
        self.assertIsNone(self.link.connection)
        self.failureResultOf(self.link.call(Ping, {}, 1.0), NotSent)
        before = len(self.problems)
        self.network.run(30.0)
        self.assertEqual(len(self.problems), before)


class ConnectTests(LinkTestCase):
    """Until there is a connection."""

    def test_connects(self) -> None:
        """A link connects to a node."""
        peer = Peer(self.there)
        self.mine = Handshake(name="node-1", address="10.0.0.1:8001", started_ms=7)
        self.assertTrue(self.link.is_first_attempt)
        self.assertEqual(self.link.problem, "not tried yet")
        self.network.run(1.0)
        self.assertEqual(peer.met, [])
        self.link.start()
        self.network.run(0.1)
        self.assertEqual(self.connected().handshake, NODE)
        self.assertEqual(peer.heard, [self.mine])
        self.assertFalse(self.link.is_first_attempt)
        self.assertEqual([problem for _, problem in self.problems], [""])

    def test_not_before_the_handshake(self) -> None:
        """A link has no connection before the handshake has shown that the peer is the right
        one."""
        peer = Peer(self.there)
        answer: Deferred[Arguments] = Deferred()
        peer.hello = lambda _: answer
        self.link.start()
        self.network.run(0.5)
        self.assertIsNone(self.link.connection)
        self.failureResultOf(self.link.call(Get, {"key": b"k"}, 1.0), NotSent)
        answer.callback(NODE.arguments())
        self.network.run(0.1)
        self.connected()

    def test_refused_then_listening(self) -> None:
        """A link connects when the peer starts later."""
        self.link.start()
        self.network.run(5.0)
        self.assertEqual(self.link.problem, "connection refused")
        self.assertFalse(self.link.is_first_attempt)
        Peer(self.there)
        self.network.run(self.times.reconnect_max_seconds + 0.1)
        self.connected()

    def delays(self, since: float = 0.0) -> list[float]:
        """The delays between refused attempts. Each includes two network latencies."""
        at = [when for when, problem in self.problems if when >= since and problem]
        return [round(b - a - 2 * LATENCY_SECONDS, 9) for a, b in pairwise(at)]

    def test_backoff(self) -> None:
        """T9: the delay between attempts grows, but not beyond a second."""
        self.link.start()
        self.network.run(20.0)
        delays = self.delays()
        jitter = 0.5 * self.times.reconnect_min_seconds
        self.assertGreater(delays[0], self.times.reconnect_min_seconds)
        self.assertLess(delays[0], 0.2)
        for earlier, later in pairwise(delays):
            self.assertGreaterEqual(later, earlier - 1e-9)
            self.assertLessEqual(later, 2 * earlier)
        self.assertAlmostEqual(max(delays), self.times.reconnect_max_seconds + jitter, places=5)
        self.assertGreater(delays.count(max(delays)), 5)

    def test_jitter(self) -> None:
        """T9: the delays have jitter, so that a restarted node does not get all connections at
        once."""
        ends = []
        for random in (0.0, 0.3, 1.0):
            self.setUp()
            self.random = random
            self.link.start()
            self.network.run(20.0)
            ends.append(self.delays()[-1] - self.times.reconnect_max_seconds)
        for end, random in zip(ends, (0.0, 0.3, 1.0), strict=True):
            self.assertAlmostEqual(end, random * self.times.reconnect_min_seconds, places=5)

    def test_backoff_restarts_after_a_handshake(self) -> None:
        """T9: after a successful handshake, the delays start from the minimum again."""
        self.link.start()
        self.network.run(20.0)
        peer = Peer(self.there)
        self.network.run(2.0)
        self.connected()
        lost_at = self.network.clock.now
        peer.close()
        self.network.run(1.0)
        delays = self.delays(since=lost_at)
        self.assertLess(delays[0], 2 * self.times.reconnect_min_seconds)
        self.assertGreater(len(delays), 3)

    def test_backoff_continues_after_a_refusal(self) -> None:
        """T9: a refused handshake does not reset the delays, although there was a connection."""
        peer = Peer(self.there)

        def refuse(_: Handshake) -> Any:
            raise HelloRefused("go away", reason="cluster")

        peer.hello = refuse
        self.link.start()
        self.network.run(30.0)
        last = peer.met[-1] - peer.met[-2]
        self.assertGreater(last, self.times.reconnect_max_seconds)

    def test_connection_attempt_times_out(self) -> None:
        """If a host drops all packets, the attempt ends after the link's own timeout."""
        self.link.start()
        with self.network.cut(HERE, THERE):
            self.network.run(self.times.connect_timeout_seconds + 0.01)
            self.assertEqual(self.link.problem, "the connection attempt timed out")
        Peer(self.there)
        self.network.run(self.times.reconnect_max_seconds)
        self.connected()


class DroppedTests(LinkTestCase):
    """This end has dropped the connection, and the transport has not reported its loss yet."""

    def test_is_gone_at_once(self) -> None:
        """The link offers a dropped connection no longer. Otherwise a caller that tries again at
        once would get it again and again."""
        Peer(self.there)
        self.link.start()
        self.network.run(0.1)
        self.connected().drop("for a test")
        self.assertEqual((self.link.connection, self.link.problem), (None, "for a test"))
        self.network.run(1.0)
        self.connected()

    def test_is_gone_before_its_calls_fail(self) -> None:
        """The same holds for a lost connection, before its requests fail."""
        Peer(self.there)
        self.link.start()
        self.network.run(0.1)
        seen: list[Any] = []
        call = self.connected().call(Get, {"key": b"k"}, 1.0)
        call.addErrback(lambda _: seen.append(self.link.connection))
        self.connected_quietly().connectionLost(Failure(ConnectionLost()))
        self.assertEqual(seen, [None])
        self.assertEqual(self.link.connection, None)

    def connected_quietly(self) -> Connection:
        """The connection, without a ping."""
        assert self.link.connection is not None
        return self.link.connection


class HandshakeTests(LinkTestCase):
    """The handshake fails."""

    def test_peer_does_not_answer(self) -> None:
        """If a peer accepts the connection but does not answer, the attempt ends after a
        timeout."""
        peer = Peer(self.there)
        peer.hello = lambda _: Deferred()
        self.link.start()
        self.network.run(self.times.hello_timeout_seconds + 0.2)
        self.assertIsNone(self.link.connection)
        self.assertEqual(self.link.problem, "no answer within 1 s")
        self.assertFalse(self.link.is_first_attempt)
        self.network.run(10.0)
        self.assertGreater(len(peer.met), 3)
        still = [connection for connection in peer.connections if connection.connected]
        self.assertLessEqual(len(still), 1)
        peer.hello = lambda _: NODE.arguments()
        self.network.run(3.0)
        self.connected()

    def test_refused(self) -> None:
        """The link reports the reason of a refusal, and tries again."""
        peer = Peer(self.there)

        def refuse(_: Handshake) -> Any:
            raise HelloRefused("node-2 belongs to cluster d4: check --peers", reason="cluster")

        peer.hello = refuse
        self.link.start()
        self.network.run(0.5)
        refused = self.link.refused
        assert refused is not None
        self.assertEqual(refused.reason, "cluster")
        self.assertEqual(self.link.problem, "node-2 belongs to cluster d4: check --peers")
        self.network.run(5.0)
        self.assertGreater(len(peer.met), 3)
        self.assertIsNotNone(self.link.refused)
        self.assertFalse(any(connection.connected for connection in peer.connections[:-1]))
        peer.hello = lambda _: NODE.arguments()
        self.network.run(2.0)
        self.connected()

    def test_refusal_is_forgotten(self) -> None:
        """After a later success or another error, the refusal is no longer reported."""
        peer = Peer(self.there)

        def refuse(_: Handshake) -> Any:
            raise HelloRefused("go away", reason="name")

        peer.hello = refuse
        self.link.start()
        self.network.run(0.5)
        self.assertIsNotNone(self.link.refused)
        peer.close()
        self.network.run(2.0)
        self.assertIsNone(self.link.refused)
        self.assertEqual(self.link.problem, "connection refused")

    def test_we_refuse(self) -> None:
        """The link checks the peer's handshake itself, because another release may not do so."""
        peer = Peer(self.there)
        self.mine = Handshake(cluster_id="d" * 32, name="node-1", address="10.0.0.1:8001")
        self.link.start()
        self.network.run(0.5)
        refused = self.link.refused
        assert refused is not None
        self.assertEqual(refused.reason, "cluster")
        self.assertIsNone(self.link.connection)
        self.assertFalse(peer.connections[0].connected)

    def test_new_handshake_for_each_connection(self) -> None:
        """Each connection gets a new handshake, for example with the id of a new cluster."""
        peer = Peer(self.there)
        self.link.start()
        self.network.run(0.5)
        self.mine = Handshake(cluster_id=CLUSTER)
        peer.connections[0].close()
        self.network.run(0.5)
        self.assertEqual([handshake.cluster_id for handshake in peer.heard], ["", CLUSTER])
        self.connected()

    def test_other_errors(self) -> None:
        """After any other answer, the link closes the connection and tries again."""
        peer = Peer(self.there)
        newer = NODE.arguments() | {
            "version_min": PROTOCOL_VERSION + 1, "version_max": PROTOCOL_VERSION + 1,
        }  # fmt: skip
        self.link.start()
        for answer in (Refused("not today"), ZeroDivisionError(), newer):

            def hello(_: Handshake, answer: Any = answer) -> Any:
                if isinstance(answer, Exception):
                    raise answer
                return answer

            peer.hello = hello
            met = len(peer.met)
            self.network.run(3.0)
            self.assertGreater(len(peer.met), met + 1)
            self.assertIsNone(self.link.connection)
            self.assertNotEqual(self.link.problem, "")
        self.flushLoggedErrors(ZeroDivisionError)
        peer.hello = lambda _: NODE.arguments()
        self.network.run(2.0)
        self.connected()

    def test_lost_during_the_handshake(self) -> None:
        """If the connection is lost during the handshake, the link connects again."""
        peer = Peer(self.there)
        peer.hello = lambda _: Deferred()
        self.link.start()
        self.network.run(0.1)
        peer.connections[0].close()
        peer.hello = lambda _: NODE.arguments()
        self.network.run(1.0)
        self.connected()
        self.assertEqual(len(peer.met), 2)
        self.assertNotEqual(self.problems[0][1], "")

    def test_something_else_at_the_port(self) -> None:
        """If another program listens at the port, `Link.problem` says so."""
        for unknown_node in (
            UnknownNode(greeting=HTTP_WORDS),
            UnknownNode(answer=HTTP_WORDS),
            UnknownNode(greeting=b"SSH-2.0-OpenSSH_9.2\r\n"),
            UnknownNode(greeting=bytes(range(255, 0, -1))),
        ):
            self.setUp()
            self.there.listenTCP(PORT, unknown_node)
            with capturedLogs():
                self.link.start()
                self.network.run(5.0)
            self.assertIn("our protocol", self.link.problem)
            self.assertGreater(unknown_node.met, 3)
            self.assertLess(unknown_node.met, 20)
            self.assert_stops()

    def test_something_that_hangs_up(self) -> None:
        """If the other program only closes the connection, the link says that."""
        self.there.listenTCP(PORT, UnknownNode(answer=b"\0\0"))
        self.link.start()
        self.network.run(3.0)
        self.assertIsNone(self.link.connection)
        self.assertIn("connection", self.link.problem)
        self.assert_stops()


class WatchTests(LinkTestCase):
    """While there is a connection."""

    def setUp(self) -> None:
        super().setUp()
        self.peer = Peer(self.there)
        self.link.start()
        self.network.run(0.5)
        self.first = self.connected()

    def test_unused_connection_stays_open(self) -> None:
        """An unused connection stays open."""
        self.network.run(300.0)
        self.assertIs(self.connected(), self.first)
        self.assertEqual(len(self.peer.met), 1)

    def test_lost(self) -> None:
        """The link connects again after the connection was lost."""
        self.peer.connections[0].close()
        self.network.run(0.02)
        self.assertIsNone(self.link.connection)
        self.assertEqual(self.link.problem, "it closed the connection")
        self.network.run(0.5)
        self.assertIsNot(self.connected(), self.first)

    def test_crashed(self) -> None:
        """It does the same after the peer's process was killed."""
        asked = self.link.call(Ping, {}, 5.0)
        self.network.crash(THERE)
        self.network.run(0.02)
        self.failureResultOf(asked, NoAnswer)
        self.assertIsNone(self.link.connection)
        self.there = self.network.host(THERE)
        Peer(self.there)
        self.network.run(1.0)
        self.connected()

    def test_peer_stops_answering(self) -> None:
        """T8: if the peer no longer answers, the link drops the connection after a few seconds. It
        does not log that, because its owner may have several links to the node."""
        worst = (self.times.pings_unheard_max + 2) * self.times.ping_interval_seconds
        with self.network.cut(HERE, THERE):
            asked = self.link.call(Ping, {}, 60.0)
            with capturedLogs() as events:
                self.network.run(worst)
            self.assertIsNone(self.link.connection)
            self.failureResultOf(asked, NoAnswer)
            self.assertEqual([event for event in events if event["log_level"] > LogLevel.info], [])
            self.network.run(60.0)
            self.assertIsNone(self.link.connection)
            self.assertEqual(self.link.problem, "the connection attempt timed out")
        self.network.run(3.0)
        self.assertIsNot(self.connected(), self.first)

    def test_reason_for_a_dead_peer(self) -> None:
        """The reason says that the peer does not answer, and not that the connection was "aborted
        locally"."""
        with self.network.cut(HERE, THERE):
            self.network.run(20.0)
        problems = [problem for _, problem in self.problems if problem]
        self.assertEqual(problems[0], "it does not answer any more")

    def test_short_disturbance(self) -> None:
        """After a short disturbance the connection stays open."""
        with self.network.cut(HERE, THERE):
            self.network.run((self.times.pings_unheard_max - 1) * self.times.ping_interval_seconds)
            self.assertIs(self.link.connection, self.first)
        self.network.run(2.0)
        self.assertIs(self.connected(), self.first)

    def test_own_process_was_stopped(self) -> None:
        """T1, W7: a process that was stopped for a while does not take its peers for dead
        afterwards."""
        self.here.freeze()
        self.network.run(60.0)
        self.here.thaw()
        self.network.run(2.0)
        self.assertIs(self.connected(), self.first)

    def test_busy_peer_is_alive(self) -> None:
        """A peer that sends a large answer, but does not answer pings, is alive."""
        stuck = self.peer.connections[0]
        self.peer.hello = lambda _: NODE.arguments()
        stuck.dataReceived = lambda data: None  # type: ignore[method-assign]
        for _ in range(30):
            transport: Any = stuck.transport
            transport.write(b"\0\0")
            self.network.run(1.0)
        self.assertIs(self.link.connection, self.first)

    def test_disconnect(self) -> None:
        """A caller can make the link drop a useless connection."""
        asked = self.link.call(Ping, {}, 5.0)
        self.link.disconnect("it is of no use")
        self.assertIsNone(self.link.connection)
        self.assertEqual(self.link.problem, "it is of no use")
        self.network.run(0.02)
        self.failureResultOf(asked, NoAnswer)
        self.assertEqual(self.link.problem, "it is of no use")
        self.network.run(0.5)
        self.assertIsNot(self.connected(), self.first)
        self.link.stop()
        self.network.run(0.5)
        self.link.disconnect("there is no connection")
        self.assertIsNone(self.link.connection)

    def test_listeners(self) -> None:
        """Listeners learn when a connection comes and goes."""
        changes: list[tuple[bool, str]] = []
        self.link.on_change(
            lambda link: changes.append((link.connection is not None, link.problem))
        )
        self.peer.connections[0].close()
        self.network.run(1.0)
        self.assertEqual(changes, [(False, "it closed the connection"), (True, "")])

    def test_a_listener_that_raises(self) -> None:
        """The link connects again all the same."""
        self.link.on_change(lambda link: 1 / (link.connection is not None))
        self.peer.connections[0].close()
        with self.assertRaises(ZeroDivisionError):
            self.network.run(0.02)
        self.network.run(0.5)
        self.assertIsNot(self.connected(), self.first)


class StopTests(LinkTestCase):
    """T11: a link can be stopped at any moment, and leaves nothing behind."""

    def test_before_start(self) -> None:
        """The link was never started."""
        self.assert_stops()

    def test_while_connecting(self) -> None:
        """The peer does not answer the attempt to connect."""
        with self.network.cut(HERE, THERE):
            self.link.start()
            self.network.run(0.3)
            self.assert_stops()

    def test_while_waiting_to_reconnect(self) -> None:
        """The link waits between two attempts."""
        self.link.start()
        self.network.run(5.5)
        self.assert_stops()

    def test_when_told_of_a_failed_attempt(self) -> None:
        """A listener stops the link."""
        stopped: list[Any] = []
        self.link.on_change(lambda link: link.stop().addBoth(stopped.append))
        self.link.start()
        self.network.run(1.0)
        self.assertEqual((stopped, self.network.timers()), ([None], []))

    def test_during_the_handshake(self) -> None:
        """The peer has not answered the `Hello` yet."""
        peer = Peer(self.there)
        peer.hello = lambda _: Deferred()
        self.link.start()
        self.network.run(0.3)
        self.assertEqual(len(peer.heard), 1)
        self.assert_stops()
        self.assertEqual(len(peer.met), 1)

    def test_handshake_ends_after_the_stop(self) -> None:
        """The answer to the `Hello` arrives after the stop."""
        peer = Peer(self.there)
        self.link.start()
        while not peer.heard:
            self.network.run(LATENCY_SECONDS / 2)
        self.assertIsNone(self.link.connection)
        self.assert_stops()

    def test_while_connected(self) -> None:
        """The link has a connection."""
        peer = Peer(self.there)
        self.link.start()
        self.network.run(2.5)
        self.connected()
        self.assert_stops()
        self.assertFalse(peer.connections[0].connected)
        self.assertEqual(len(peer.met), 1)

    def test_with_calls_in_flight(self) -> None:
        """Requests in flight fail with `NoAnswer`."""
        peer = Peer(self.there)
        self.link.start()
        self.network.run(0.5)
        with self.network.cut(HERE, THERE):
            asked = self.link.call(Ping, {}, 60.0)
            self.link.stop()
            self.network.run(1.0)
            self.failureResultOf(asked, NoAnswer)
        self.network.run(1.0)
        self.assertEqual(self.network.timers(), [])
        self.assertFalse(peer.connections[0].connected)

    def test_while_waiting_for_the_first_attempt(self) -> None:
        """Callers that wait for the first attempt continue."""
        with self.network.cut(HERE, THERE):
            self.link.start()
            settled = self.link.when_attempt_ended(60.0)
            self.network.run(0.1)
            self.assert_stops()
            self.assertIsNone(self.successResultOf(settled))

    def test_twice(self) -> None:
        """The link is stopped a second time."""
        Peer(self.there)
        self.link.start()
        self.network.run(0.5)
        self.link.stop()
        self.assert_stops()
        self.assert_stops()


class WaitingTests(LinkTestCase):
    """Before there is a connection."""

    def test_call_without_connection(self) -> None:
        """Without a connection, a request fails with `NotSent`."""
        error = self.failureResultOf(self.link.call(Ping, {}, 1.0), NotSent).value
        self.assertIn("not tried yet", str(error))
        self.link.start()
        self.network.run(1.0)
        error = self.failureResultOf(self.link.call(Ping, {}, 1.0), NotSent).value
        self.assertIn("connection refused", str(error))

    def test_one_way_without_connection(self) -> None:
        """Without a connection, or before the handshake, a command without an answer is not
        accepted."""
        arguments = {"cluster": b"c" * 16, "messages": b""}
        written: list[bytes] = []
        self.network.overhear = lambda wire, data: written.append(data)
        self.assertFalse(self.link.send_one_way(RaftMessages, arguments))
        peer = Peer(self.there)
        answer: Deferred[Arguments] = Deferred()
        peer.hello = lambda _: answer
        self.link.start()
        self.network.run(0.1)
        self.assertFalse(self.link.send_one_way(RaftMessages, arguments))
        answer.callback(NODE.arguments())
        self.network.run(0.1)
        self.connected()
        self.assertNotIn(b"RaftMessages", b"".join(written))
        self.assertTrue(self.link.send_one_way(RaftMessages, arguments))
        self.network.run(0.1)
        self.assertIn(b"RaftMessages", b"".join(written))
        peer.close()
        self.network.run(0.1)
        self.assertFalse(self.link.send_one_way(RaftMessages, arguments))
        self.assert_stops()

    def test_first_attempt_fails(self) -> None:
        """A caller can wait until the first attempt has failed."""
        settled = self.link.when_attempt_ended(30.0)
        self.link.start()
        self.assertNoResult(settled)
        self.network.run(0.1)
        self.assertIsNone(self.successResultOf(settled))
        self.assertIsNone(self.link.connection)

    def test_first_attempt_succeeds(self) -> None:
        """A caller can wait until the first attempt has succeeded."""
        Peer(self.there)
        settled = self.link.when_attempt_ended(30.0)
        self.link.start()
        self.network.run(0.1)
        self.assertIsNone(self.successResultOf(settled))
        self.connected()
        self.assert_stops()

    def test_first_attempt_takes_too_long(self) -> None:
        """This wait ends after a timeout."""
        with self.network.cut(HERE, THERE):
            self.link.start()
            settled = self.link.when_attempt_ended(0.5)
            self.network.run(0.6)
            self.assertIsNone(self.successResultOf(settled))
            self.assertTrue(self.link.is_first_attempt)


class OtherTimesTests(LinkTestCase):
    """A link with other timeouts."""

    times = LinkTimes(
        connect_timeout_seconds=0.2,
        hello_timeout_seconds=0.3,
        reconnect_min_seconds=0.01,
        reconnect_max_seconds=0.1,
        ping_interval_seconds=0.1,
        pings_unheard_max=2,
    )

    def test_times(self) -> None:
        """The link uses the timeouts that it was given."""
        self.link.start()
        with self.network.cut(HERE, THERE):
            self.network.run(0.21)
            self.assertEqual(self.link.problem, "the connection attempt timed out")
        peer = Peer(self.there)
        peer.hello = lambda _: Deferred()
        self.network.run(0.6)
        self.assertEqual(self.link.problem, "no answer within 0.3 s")
        peer.hello = lambda _: NODE.arguments()
        self.network.run(0.6)
        self.connected()
        with self.network.cut(HERE, THERE), capturedLogs():
            self.network.run(0.5)
            self.assertIsNone(self.link.connection)


@implementer(IHostResolution)
class _Resolution:
    def __init__(self, name: str) -> None:
        self.name = name

    def cancel(self) -> None:
        raise NotImplementedError("as Twisted's does")


@implementer(IHostnameResolver)
class Names:
    """A name service.

    :ivar known: the IP addresses of each name, with spaces between them.
    :ivar asked: how often each name was resolved.
    :ivar is_stuck: whether it does not answer.
    :ivar unanswered: the ends of those lookups.
    """

    def __init__(self) -> None:
        self.known: dict[str, str] = {}
        self.asked = 0
        self.is_stuck = False
        self.unanswered: list[Any] = []

    def resolveHostName(
        self,
        resolutionReceiver: Any,
        hostName: str,
        portNumber: int = 0,
        addressTypes: Any = None,
        transportSemantics: str = "TCP",
    ) -> _Resolution:
        self.asked += 1
        resolution = _Resolution(hostName)
        resolutionReceiver.resolutionBegan(resolution)
        for ip in self.known.get(hostName, "").split():
            resolutionReceiver.addressResolved(IPv4Address("TCP", ip, portNumber))
        if self.is_stuck:
            self.unanswered.append(resolutionReceiver.resolutionComplete)
        else:
            resolutionReceiver.resolutionComplete()
        return resolution


@implementer(IReactorPluggableNameResolver)
class NamingHost(Host):
    """A host with a name service."""

    def __init__(self, network: Network, ip: str) -> None:
        super().__init__(network, ip)
        self.names = Names()

    @property
    def nameResolver(self) -> Names:
        return self.names

    def installNameResolver(self, resolver: Any) -> Names:
        raise AssertionError("nobody asked for another name service")


class NameTests(LinkTestCase):
    """T12: the peer's address has a host name."""

    def setUp(self) -> None:
        super().setUp()
        self.naming = NamingHost(self.network, HERE)
        self.names = self.naming.names
        self.link = self.make_link(self.naming, Address("kv.example", PORT))

    def test_unknown_at_first(self) -> None:
        """The link connects as soon as the name can be resolved."""
        Peer(self.there)
        self.link.start()
        self.network.run(5.0)
        self.assertEqual(self.link.problem, "its name cannot be resolved")
        self.assertGreater(self.names.asked, 3)
        error = self.failureResultOf(self.link.call(Ping, {}, 1.0), KvtwistError).value
        self.assertEqual(
            str(error), "kv.example:8001 cannot be reached: its name cannot be resolved"
        )
        self.names.known["kv.example"] = THERE
        self.network.run(1.5)
        self.connected()

    def test_moved(self) -> None:
        """If the name has a new IP address, the link connects there."""
        self.names.known["kv.example"] = THERE
        peer = Peer(self.there)
        self.link.start()
        self.network.run(1.0)
        self.connected()
        self.names.known["kv.example"] = ELSEWHERE
        elsewhere = Peer(self.network.host(ELSEWHERE))
        peer.close()
        self.network.run(1.0)
        self.connected()
        self.assertEqual(len(elsewhere.met), 1)
        self.assert_stops()

    def test_looked_up_while_quiet(self) -> None:
        """A slow lookup then runs while the link waits for the dead connection."""
        self.names.known["kv.example"] = THERE
        Peer(self.there)
        self.link.start()
        self.network.run(3.0)
        self.assertEqual(self.names.asked, 1)
        self.there.freeze()
        self.network.run(3.0)
        self.assertIsNotNone(self.link.connection)
        self.assertEqual(self.names.asked, 3)  # the last is for the second connection

    def test_several_addresses(self) -> None:
        """If nothing listens at the first address of the name, the link tries the next one."""
        self.names.known["kv.example"] = f"{ELSEWHERE} {THERE}"
        self.network.host(ELSEWHERE)
        Peer(self.there)
        self.link.start()
        self.network.run(0.2)
        self.connected()
        self.assertEqual(self.names.asked, 1)

    def test_slow_lookup(self) -> None:
        """All attempts of all links wait for one lookup, and use its late answer."""
        self.names.known["kv.example"], self.names.is_stuck = THERE, True
        Peer(self.there)
        other = self.make_link(self.naming, Address("kv.example", PORT))
        self.link.start()
        other.start()
        self.network.run(30.0)
        self.assertEqual(self.link.problem, "DNS has not answered for its name yet")
        self.assertEqual(self.names.asked, 1)
        self.names.unanswered.pop()()
        self.network.run(1.5)
        self.connected()
        self.assertIsNotNone(other.connection)

    def test_last_good_address(self) -> None:
        """It serves while lookups fail or hang. A later answer still moves the link."""
        self.names.known["kv.example"] = THERE
        peer = Peer(self.there)
        self.link.start()
        self.network.run(1.0)
        for self.names.known["kv.example"], self.names.is_stuck in ("", False), (ELSEWHERE, True):
            self.connected().abort()
            self.network.run(2.0)
        self.connected()
        self.assertEqual(len(peer.met), 3)
        elsewhere = Peer(self.network.host(ELSEWHERE))
        peer.close()
        self.names.unanswered.pop()()
        self.network.run(3.0)
        self.connected()
        self.assertEqual(len(elsewhere.met), 1)

    def test_lookups_are_bounded(self) -> None:
        self.names.is_stuck = True
        for number in range(40):
            self.make_link(self.naming, Address(f"kv-{number}.example", PORT)).start()
        self.network.run(10.0)
        self.assertEqual(self.names.asked, 16)
        self.names.unanswered.pop()()
        self.assertEqual(self.names.asked, 17)

    def test_stop_while_unknown(self) -> None:
        """A link can be stopped while its name cannot be resolved."""
        self.link.start()
        self.network.run(3.0)
        self.assert_stops()

    def test_stop_while_resolving(self) -> None:
        """It can also be stopped while the name service does not answer."""
        self.names.is_stuck = True
        self.link.start()
        self.network.run(3.0)
        self.assertIsNone(self.link.connection)
        self.assert_stops()
