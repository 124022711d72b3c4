"""The HTTP of the etcd engine."""

from __future__ import annotations

import ssl
from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.gateway.engines.etcd.connection import Broken, HttpConnection

HEAD = b"HTTP/1.1 200 OK\r\n"
CHUNKS = HEAD + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n3;x\r\n\r\nb\r\n0\r\n"
ANSWERS = (
    HEAD + b"Content-Length: 4\r\n\r\na\r\nb",
    CHUNKS + b"\r\n",
    CHUNKS + b"Grpc-Trailer-Content-Type: application/grpc\r\n\r\n",
)


class ConnectionTests(SynchronousTestCase):
    def connect(self):
        connection = HttpConnection(None, "etcd")
        connection.makeConnection(mock.Mock())
        return connection

    def test_pieces(self):
        """An answer ends with its last byte, however it arrives, and the next one follows."""
        connection = self.connect()
        for answer in ANSWERS:
            for at in range(1, len(answer)):
                asking = connection.request(b"")
                connection.dataReceived(answer[:at])
                self.assertNoResult(asking)
                connection.dataReceived(answer[at:])
                self.assertEqual(self.successResultOf(asking).body, b"a\r\nb")

    def test_broken(self):
        """An answer that is cut, or is no HTTP, is none."""
        for answer in (*(each[:-1] for each in ANSWERS), b"SSH-2.0\r\n\r\n", bytes(100_000)):
            connection = self.connect()
            asking = connection.request(b"")
            connection.dataReceived(answer)
            connection.connectionLost()
            self.failureResultOf(asking, Broken)


class HandshakeTests(SynchronousTestCase):
    """During the TLS handshake, HTTP has no transport yet."""

    def setUp(self):
        self.connection = HttpConnection(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), "etcd")
        self.tcp = mock.Mock()
        self.connection.outer.makeConnection(self.tcp)
        self.assertNoResult(self.connection.ready)

    def assert_broken(self, why):
        self.assertRegex(str(self.failureResultOf(self.connection.ready, Broken).value), why)
        self.assertFalse(self.connection.is_open)

    def test_given_up(self):
        self.connection.close()
        self.assert_broken("does not answer")
        self.tcp.abortConnection.assert_called_once()

    def test_lost(self):
        self.connection.outer.connectionLost()
        self.assert_broken("has closed the connection$")

    def test_no_tls(self):
        self.connection.outer.dataReceived(ANSWERS[0])
        self.assert_broken("TLS has failed")
        self.tcp.abortConnection.assert_called_once()
