"""The limits of a node, from the command line to each connection."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import fields, replace
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.protocols import amp
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import tap
from kvtwist.daemon import exits
from kvtwist.errors import TooLarge
from kvtwist.node.limits import Limits
from kvtwist.node.port import server as server_module
from kvtwist.node.port.server import SWEEP_SECONDS, Server
from kvtwist.wire.amp.boxes import (
    ANSWER,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    VALUE_BYTES_MAX,
    Box,
    BoxLimits,
    BoxReader,
)
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs.error_codec import read_error
from kvtwist.wire.commands import CompareAndSet, Delete, Get, Hello, Ping, Put
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link import link as link_module
from tests.cluster import MemoryCluster
from tests.wire.boxes import request_box

TRANSPORT_BYTES_MAX = 1 << 16
WIDE_OPEN = BoxLimits(box_bytes_max=1 << 30, box_pairs_max=1 << 30)

Command = type[amp.Command]


class FakeClient(StringTransport):
    """A connection to the node. Like TCP, it tells the sender when its buffer is full."""

    def __init__(self, protocol: Connection, host: str) -> None:
        super().__init__(peerAddress=IPv4Address("TCP", host, 4000))
        self.protocol = protocol
        self.is_full = False
        protocol.makeConnection(self)

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.producer is not None and self.io.tell() > TRANSPORT_BYTES_MAX:
            self.is_full = True
            self.producer.pauseProducing()

    def ask(self, command: Command, **arguments: Any) -> Box:
        """Send a request and return its answer."""
        self.protocol.dataReceived(request_box(command, b"1", arguments))
        reader = BoxReader(WIDE_OPEN)
        boxes = reader.feed(self.received())
        while self.is_full:
            self.is_full = False
            self.protocol.resumeProducing()
            boxes += reader.feed(self.received())
        (box,) = boxes
        return box

    def received(self) -> bytes:
        """Read everything that has arrived."""
        data: bytes = self.value()
        self.clear()
        return data

    def lose(self) -> None:
        self.protocol.connectionLost(Failure(ConnectionDone()))


@contextmanager
def warnings() -> Iterator[list[str]]:
    """The warnings in the log."""
    lines: list[str] = []
    with capturedLogs() as events:
        yield lines
    lines += [formatEvent(event) for event in events if event["log_level"] >= LogLevel.warn]


class NodeTestCase(SynchronousTestCase):
    """A cluster of one node, and connections to it."""

    def start(self, limits: Limits) -> None:
        self.cluster = MemoryCluster(1, limits)
        self.cluster.found()

    def server(self) -> Server:
        return self.cluster.nodes[1].server

    def connect(self, host: str = "10.0.2.1") -> FakeClient | None:
        """Connect to the node; ``None`` if it refuses."""
        protocol = self.server().buildProtocol(IPv4Address("TCP", host, 4000))
        return None if protocol is None else FakeClient(protocol, host)

    def connected_client(self, host: str = "10.0.2.1") -> FakeClient:
        """Connect to the node, which must accept."""
        dialled = self.connect(host)
        assert dialled is not None, "refused"
        self.assertEqual(dialled.ask(Ping), {ANSWER: b"1"})
        return dialled

    def refused(self, host: str = "10.0.2.1") -> None:
        """Connect to the node, which must refuse."""
        self.assertIsNone(self.connect(host))


class ConnectionsTests(NodeTestCase):
    """T5: the number of connections is limited."""

    def test_in_all(self) -> None:
        """A node accepts ``connections_max`` connections, and refuses the next one."""
        self.start(Limits(connections_max=3))
        open_ones = [self.connected_client(f"10.0.2.{number}") for number in (1, 2, 3)]
        with warnings() as lines:
            self.refused("10.0.2.4")
        self.assertEqual(len(lines), 1)
        self.assertIn("10.0.2.4", lines[0])
        self.assertIn("connections_max=3", lines[0])
        open_ones[1].lose()
        self.connected_client("10.0.2.4")
        self.refused("10.0.2.5")

    def test_of_one_address(self) -> None:
        """One address cannot take all places. Clients from other addresses still get in."""
        self.start(Limits(connections_per_address_max=2))
        first, _ = self.connected_client(), self.connected_client()
        with warnings() as lines:
            self.refused()
        self.assertEqual(len(lines), 1)
        self.assertIn("10.0.2.1", lines[0])
        self.assertIn("connections_per_address_max=2", lines[0])
        self.connected_client("10.0.2.2")
        first.lose()
        self.connected_client()
        self.refused()

    def test_one_line_a_second(self) -> None:
        """Refused connections write at most one line a second into the log."""
        self.start(Limits(connections_max=1))
        self.connected_client()
        with warnings() as lines:
            for _ in range(3):
                for number in range(50):
                    self.refused(f"10.0.3.{number}")
                self.cluster.run(1.0)
        self.assertEqual(len(lines), 3)
        self.assertIn("(and 49 more such lines)", lines[1])

    def test_room_again(self) -> None:
        """The place of a closed connection is free again."""
        for limits in (Limits(connections_max=2), Limits(connections_per_address_max=2)):
            self.start(limits)
            kept = self.connected_client()
            for _ in range(20):
                passing = self.connected_client()
                self.refused()
                self.refused()
                passing.lose()
            kept.lose()
            self.connected_client()
            self.connected_client()
            self.refused()

    def test_garbage(self) -> None:
        """The place of a connection that sends garbage is free again."""
        self.start(Limits(connections_max=1))
        for _ in range(5):
            dialled = self.connected_client()
            dialled.protocol.dataReceived(b"GET / HTTP/1.1\r\n")
            self.assertTrue(dialled.disconnected)
            dialled.lose()
        self.connected_client()

    def test_peers_get_in(self) -> None:
        """A cluster is founded also with a low limit."""
        cluster = MemoryCluster(3, Limits(connections_max=4, connections_per_address_max=2))
        cluster.found()


class RefusalTests(NodeTestCase):
    """Refused handshakes in the log."""

    def test_the_101st_refusal_is_logged(self) -> None:
        """Many refused handshakes neither fill the disk nor hide a later one."""
        self.start(Limits())

        def refuse(cluster_id: str) -> None:
            dialled = self.connect()
            assert dialled is not None
            answer = dialled.ask(Hello, **Handshake(cluster_id=cluster_id).arguments())
            self.assertEqual(answer[ERROR_CODE], b"HELLO_REFUSED")

        with warnings() as lines:
            for number in range(100):
                refuse(f"{number:08x}" * 4)
            self.cluster.run(1.0)
            refuse("b" * 32)
        self.assertEqual(len(lines), 2)
        self.assertIn("to cluster bbbbbbbb", lines[1])
        self.assertIn("(and 99 more such lines)", lines[1])


class SweepTests(NodeTestCase):
    """T8: a node closes connections that are idle for too long."""

    idle_seconds = 20

    def test_idle(self) -> None:
        """A connection is closed after ``idle_seconds_max``, and never earlier."""
        self.start(Limits(idle_seconds_max=self.idle_seconds))
        for moment in range(10):
            self.cluster.run(SWEEP_SECONDS / 10)
            for says_something in (True, False):
                dialled = self.connected_client() if says_something else self.connect()
                assert dialled is not None
                self.cluster.run(self.idle_seconds - 0.1)
                self.assertFalse(dialled.disconnected, f"too early, at moment {moment}")
                self.cluster.run(0.1 + 2 * SWEEP_SECONDS)
                self.assertTrue(dialled.disconnected, "too late")
                dialled.lose()

    def test_slow_box(self) -> None:
        """T5: a connection that sends a request too slowly is closed, which frees its memory."""
        self.start(Limits(box_bytes_per_second_min=10))
        slow, fast = self.connected_client(), self.connected_client()
        request = request_box(Get, b"1", {"key": b"k", "trace": b"t" * 5000})
        for at in range(10):
            slow.protocol.dataReceived(request[at : at + 1])
            fast.protocol.dataReceived(request[100 * at : 100 * (at + 1)])
            self.cluster.run(SWEEP_SECONDS)
        self.assertTrue(slow.disconnected)
        self.assertFalse(fast.disconnected)
        fast.protocol.dataReceived(request[1000:])
        self.assertIn(b"version", fast.value())


class SizeTests(NodeTestCase):
    """The limits for keys and values are exact to the byte."""

    def error(self, dialled: FakeClient, command: Command, **arguments: Any) -> TooLarge | None:
        """The error for a request; ``None`` if it succeeds. The connection must stay open."""
        box = dialled.ask(command, **arguments)
        self.assertFalse(dialled.disconnecting)
        self.assertEqual(dialled.ask(Ping), {ANSWER: b"1"})
        if ANSWER in box:
            return None
        error = read_error(box[ERROR_CODE], box[ERROR_DESCRIPTION])
        assert isinstance(error, TooLarge)
        self.assertIn(error.setting, str(error))
        return error

    def test_key(self) -> None:
        """Each command refuses a key over ``key_bytes_max``, and accepts one at the limit."""
        self.start(Limits(key_bytes_max=100))
        dialled = self.connected_client()
        rest: dict[Command, dict[str, Any]] = {
            Get: {},
            Put: {"value": b""},
            Delete: {},
            CompareAndSet: {"value": b"", "version": 0},
        }
        for command, more in rest.items():
            for size in (99, 100):
                self.assertIsNone(self.error(dialled, command, key=b"k" * size, **more))
            error = self.error(dialled, command, key=b"k" * 101, **more)
            assert error is not None
            self.assertEqual(
                (error.setting, error.limit, error.actual), ("key_bytes_max", 100, 101)
            )

    def test_value(self) -> None:
        """Each command refuses a value over ``value_bytes_max``. The error names this setting, and
        not that of the box."""
        for limit in (1, 100_000, 300_000):
            self.start(Limits(value_bytes_max=limit))
            dialled = self.connected_client()
            rest: dict[Command, dict[str, Any]] = {Put: {}, CompareAndSet: {"version": 0}}
            for command, more in rest.items():
                for size in (limit - 1, limit):
                    value = b"v" * size
                    self.assertIsNone(self.error(dialled, command, key=b"k", value=value, **more))
                for size in (limit + 1, 2 * limit):
                    value = b"v" * size
                    error = self.error(dialled, command, key=b"k", value=value, **more)
                    assert error is not None
                    self.assertEqual((error.setting, error.limit), ("value_bytes_max", limit))
                    self.assertEqual(error.actual, size)

    def test_box(self) -> None:
        """A request far over all limits gets an error, and the connection stays open."""
        self.start(Limits(value_bytes_max=1000))
        error = self.error(self.connected_client(), Put, key=b"k", value=b"v" * 1_000_000)
        assert error is not None
        self.assertEqual(error.setting, "box_bytes_max")

    def test_largest_value_is_read_back(self) -> None:
        """After ``value_bytes_max`` is raised, the longest value can be written and read."""
        value = b"16 bytes of it.." * (40 << 16)
        self.start(Limits(value_bytes_max=len(value)))
        dialled = self.connected_client()
        self.assertIn(b"version", dialled.ask(Put, key=b"k", value=value))
        box = dialled.ask(Get, key=b"k")
        self.assertFalse(dialled.disconnected, "dropped because of its own answer")
        self.assertTrue(codec_of(Get).read_answer(box)["value"] == value)


class DerivedTests(SynchronousTestCase):
    """`Limits.per_connection`."""

    def test_each_setting_has_an_effect(self) -> None:
        """Each setting changes its own limit of the connections, and no other."""
        names = [each.name for each in fields(Limits)]
        limits = Limits(**{name: 1000 + number for number, name in enumerate(names)})
        derived = limits.per_connection()
        for each in fields(ConnectionLimits):
            if each.name != "boxes":
                self.assertEqual(getattr(derived, each.name), getattr(limits, each.name))
        for each in fields(BoxLimits):
            self.assertEqual(getattr(derived.boxes, each.name), getattr(limits, each.name))

    def test_same_defaults(self) -> None:
        """By default a node's connections have the same limits as a client's."""
        self.assertEqual(Limits().per_connection(), ConnectionLimits())

    def test_box_of_the_largest_value(self) -> None:
        """The default box has room for the longest value with the longest key and all optional
        arguments. A value that is one byte longer is refused by ``value_bytes_max``."""
        for value_bytes_max in (1, 65_535, 65_536, 1 << 20, 16 << 20, 64 << 20):
            limits = Limits(value_bytes_max=value_bytes_max)
            boxes = limits.per_connection().boxes
            over = b"v" * (value_bytes_max + 1)
            request = request_box(CompareAndSet,
                b"f" * 16,
                {
                    "key": b"k" * (limits.key_bytes_max + 1), "value": over, "version": 1 << 62,
                    "timeout_ms": 60_000, "forwarded": True,
                },
            )  # fmt: skip
            self.assertLessEqual(len(request), boxes.box_bytes_max)
            (box,) = BoxReader(boxes).feed(request)
            self.assertIs(type(box), dict)

    def test_boxes_grow_with_values(self) -> None:
        """A node with a low limit for values has a low limit for boxes too."""
        small, large = (
            Limits(value_bytes_max=size).per_connection().boxes for size in (1, 1 << 24)
        )
        self.assertLess(small.box_bytes_max, 1 << 20)
        self.assertLess(small.box_pairs_max, large.box_pairs_max)
        self.assertLess(large.box_bytes_max, 3 << 24)

    def test_pairs_of_the_largest_box(self) -> None:
        """By default ``box_pairs_max`` grows with ``box_bytes_max``, as its help text says."""
        for box_bytes_max in (1 << 10, 1 << 20, 1 << 26, 1 << 28):
            boxes = Limits(box_bytes_max=box_bytes_max).per_connection().boxes
            self.assertEqual(boxes.box_bytes_max, box_bytes_max)
            self.assertGreater(boxes.box_pairs_max, box_bytes_max // VALUE_BYTES_MAX + 20)

    def test_both_given(self) -> None:
        """Explicit settings are used as they are."""
        limits = Limits(box_bytes_max=5000, box_pairs_max=7)
        self.assertEqual(limits.per_connection().boxes, BoxLimits(5000, 7))


class OptionTests(SynchronousTestCase):
    """``twistd kvnode``'s options."""

    def options(self, *words: str) -> tap.Options:
        """The options from a command line."""
        options = tap.Options()
        options.parseOptions(list(words))
        return options

    def test_defaults(self) -> None:
        """A node that is started without options has the documented limits."""
        self.assertEqual(self.options().config.limits, Limits())

    def test_each_has_an_option(self) -> None:
        """Each limit that an error may name has an option."""
        for at, each in enumerate(fields(Limits), start=100 << 20):
            number = 65535 if each.name == "key_bytes_max" else at
            option = f"--{each.name.replace('_', '-')}={number}"
            expected = replace(Limits(), **{each.name: number})
            self.assertEqual(self.options(option).config.limits, expected)

    def test_help(self) -> None:
        """The help shows the meaning and the default of each limit."""
        usage = " ".join(tap.Options().getUsage(width=10_000).split())
        for each in fields(Limits):
            meaning = each.metadata["meaning"]
            if each.default is not None:
                meaning += f" [default: {each.default}]"
            self.assertIn(". [default: ", meaning, each.name)
            option = f"--{each.name.replace('_', '-')}="
            self.assertIn(f"{option} {meaning}", usage)

    def test_impossible_values(self) -> None:
        """A node with impossible limits does not start."""
        lines: list[str] = []
        self.patch(exits, "complain", lambda _, line: lines.append(line))
        for each in fields(Limits):
            bad = ["-1", "x", "1.5", "", "1_", *(["0"] if each.default else [])]
            for text in bad:
                option = f"--{each.name.replace('_', '-')}={text}"
                ended = self.assertRaises(SystemExit, self.options, option)
                self.assertEqual(ended.code, exits.EXIT_USAGE, option)
        self.assertEqual(
            self.options("--box-bytes-max=0", "--box-pairs-max=0").config.limits, Limits()
        )

    def test_options_reach_the_connections(self) -> None:
        """The limits from the command line apply to connections."""
        used: list[ConnectionLimits] = []

        class Noted(Connection):
            def __init__(self, *args: Any, **named: Any) -> None:
                super().__init__(*args, **named)
                used.append(self._limits)

        self.patch(server_module, "Connection", Noted)
        self.patch(link_module, "Connection", Noted)
        limits = self.options("--value-bytes-max=5000", "--idle-seconds-max=77").config.limits
        MemoryCluster(2, limits).found()
        self.assertEqual(len(used), 2 * 2 * 2, "each dials each twice, and both ends are counted")
        self.assertEqual(set(used), {limits.per_connection()})
