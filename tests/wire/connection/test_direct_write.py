"""Direct writes to the socket: only if nothing else waits.

The transports are Twisted's own `tcp.Connection`, made as a reactor makes them. Only the socket is
in memory. So these tests fail if a release of Twisted changes the attributes that
`kvtwist.wire.connection.direct_write` uses."""

from __future__ import annotations

from errno import EPIPE, EWOULDBLOCK
from typing import Any

from twisted.internet import tcp
from twisted.internet.error import ConnectionLost
from twisted.internet.interfaces import ITransport
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from kvtwist.wire.amp.boxes import BoxReader
from kvtwist.wire.commands import Get
from kvtwist.wire.connection.connection import Connection, responders
from kvtwist.wire.connection.direct_write import DIRECT_BYTES_MAX, write_directly
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts

APPLIED = b"a" * 26


class Socket:
    """The socket, and the part of a reactor that its transport needs.

    :ivar room: how many bytes it accepts; negative if the connection is lost.
    :ivar sent: what it has accepted.
    :ivar waits: how often the transport has registered it for writing.
    """

    def __init__(self, room: int = 1 << 30) -> None:
        self.room = room
        self.sent = b""
        self.waits = 0

    def send(self, data: Any) -> int:
        if self.room < 0:
            raise OSError(EPIPE, "gone")
        if not self.room:
            raise OSError(EWOULDBLOCK, "full")
        taken = bytes(data[: self.room])
        self.room -= len(taken)
        self.sent += taken
        return len(taken)

    def setblocking(self, _: bool) -> None:
        pass

    def setsockopt(self, *_: object) -> None:
        pass

    def fileno(self) -> int:
        return -1

    def addWriter(self, _: object) -> None:
        self.waits += 1

    def removeWriter(self, _: object) -> None:
        pass

    def addReader(self, _: object) -> None:
        pass

    def removeReader(self, _: object) -> None:
        pass


def transport_to(socket: Socket, kind: Any = tcp.Connection) -> Any:
    """Twisted's transport over *socket*."""
    transport = kind(socket, Protocol(), socket)
    transport.connected = 1
    return transport


class DirectWriteTests(SynchronousTestCase):
    """`write_directly`."""

    def setUp(self) -> None:
        self.socket = Socket()
        self.transport = transport_to(self.socket)

    def test_at_once(self) -> None:
        """If nothing waits, the socket gets the bytes at once. This test also fails if Twisted no
        longer has the attributes that show it."""
        self.assertTrue(verifyObject(ITransport, self.transport))
        self.assertEqual(write_directly(self.transport, b"abc"), b"")
        self.assertEqual((self.socket.sent, self.socket.waits), (b"abc", 0))

    def test_what_the_socket_leaves(self) -> None:
        """The function returns the rest that the socket did not accept."""
        for room, left in ((0, b"abc"), (2, b"c"), (3, b"")):
            self.socket.room = room
            self.assertEqual(write_directly(self.transport, b"abc"), left)

    def test_behind_what_was_written(self) -> None:
        """If the transport has other bytes to send, nothing is written directly."""
        self.transport.write(b"first")
        self.assertEqual(write_directly(self.transport, b"second"), b"second")
        self.assertEqual(self.socket.sent, b"")

    def test_behind_what_is_half_sent(self) -> None:
        """The same holds if the transport has sent a part of them."""
        self.socket.room = 2
        self.transport.write(b"first")
        self.transport.doWrite()
        self.socket.room = 100
        self.assertEqual(write_directly(self.transport, b"second"), b"second")
        self.transport.doWrite()
        self.assertEqual(self.socket.sent, b"first")
        self.assertEqual(write_directly(self.transport, b"second"), b"")

    def test_an_unknown_twisted(self) -> None:
        """Without one of the attributes, nothing is written directly."""
        for name in ("_tempDataBuffer", "dataBuffer"):
            missing = property(_missing, lambda *_: None)
            other = type("Other", (tcp.Connection,), {name: missing})
            self.assertEqual(write_directly(transport_to(self.socket, other), b"abc"), b"abc", name)
        self.assertEqual(self.socket.sent, b"")

    def test_other_transports(self) -> None:
        """Other transports, as in tests or over pipes, get their bytes in the normal way."""
        self.assertEqual(write_directly(StringTransport(), b"abc"), b"abc")
        self.assertEqual(write_directly(None, b"abc"), b"abc")

    def test_by_the_transport(self) -> None:
        """So do transports with TLS, and those that close or are closed."""
        for name, value in (("TLS", True), ("disconnecting", True), ("connected", 0)):
            transport = transport_to(self.socket)
            setattr(transport, name, value)
            self.assertEqual(write_directly(transport, b"abc"), b"abc", name)
        self.assertEqual(self.socket.sent, b"")

    def test_long(self) -> None:
        """Long data is not written directly, because the rest would have to be copied."""
        for size, straight in ((DIRECT_BYTES_MAX, True), (DIRECT_BYTES_MAX + 1, False)):
            left = write_directly(self.transport, b"x" * size)
            self.assertEqual(left == b"", straight, size)

    def test_connection_lost(self) -> None:
        """If the connection is lost, the transport notices it later, and not within this call."""
        self.socket.room = -1
        self.assertEqual(write_directly(self.transport, b"abc"), b"abc")
        self.transport.write(b"abc")
        self.assertIsInstance(self.transport.doWrite(), ConnectionLost)


def _missing(_: object) -> None:
    raise AttributeError


class ConnectionTests(SynchronousTestCase):
    """The boxes of a write batch go directly to the socket."""

    def server(self, socket: Socket) -> Connection:
        """A server that answers each `Get`."""
        table = responders({Get: lambda _, __: {"version": 1, "value": b"v" * 10}})
        server = Connection(Timeouts(Clock()), table)
        server.makeConnection(transport_to(socket))
        return server

    def asked(self, count: int) -> bytes:
        """This many requests."""
        client = Connection(Timeouts(Clock()))
        transport = StringTransport()
        client.makeConnection(transport)
        for _ in range(count):
            client.call(Get, {"key": b"k"}, 1.0)
        asked: bytes = transport.value()
        return asked

    def test_at_once(self) -> None:
        """The answers of one read leave in one write, without the reactor."""
        socket = Socket()
        self.server(socket).dataReceived(self.asked(10))
        self.assertEqual(len(BoxReader(DEFAULT_LIMITS.boxes).feed(socket.sent)), 10)
        self.assertEqual(socket.waits, 0)

    def test_part_of_it(self) -> None:
        """If the socket accepts only a part, the rest follows in order."""
        whole, socket = Socket(), Socket(room=30)
        requests = self.asked(10)
        self.server(whole).dataReceived(requests)
        server = self.server(socket)
        server.dataReceived(requests)
        self.assertEqual(socket.waits, 1)
        socket.room = 1 << 20
        server.dataReceived(self.asked(1))
        self.assertEqual(len(socket.sent), 30, "what comes later waits behind it")
        server.transport.doWrite()
        self.assertTrue(socket.sent.startswith(whole.sent))
        self.assertEqual(len(BoxReader(DEFAULT_LIMITS.boxes).feed(socket.sent)), 11)
