"""The HTTP of the etcd engine."""

from __future__ import annotations

from unittest import mock

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.storage.external.etcd.connection import Broken, HttpConnection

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
