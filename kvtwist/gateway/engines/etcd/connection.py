"""One HTTP/1.1 connection to a member, with or without TLS. It has one request at a time.

Twisted's client takes several turns of the reactor for a request, and needs pyOpenSSL for TLS. h11
costs too much (docs/internals/rejected.md).
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from kvtwist.wire.net.tls_transport import TlsTransport

HEAD_BYTES_MAX: Final = 1 << 16

Reader: TypeAlias = Callable[[bytearray], bool]
"""Gets the body so far, and may take from it. Returns whether it wants no more."""


class Broken(Exception):
    """The connection has ended without an answer."""


class Rejected(Broken):
    """TLS has failed in such a way that etcd has not seen the request."""


class LongAnswer(Exception):
    """The answer has more bytes than the request allowed. The connection is closed."""


class Response(NamedTuple):
    """:ivar headers: in lower case."""

    status: int
    headers: dict[bytes, bytes]
    body: bytearray


class HttpConnection(Protocol):
    """:ivar ready: fires when a request may be sent.
    :ivar outer: the protocol that TCP is to talk to: this one, or TLS in front of it.
    """

    transport: Any

    def __init__(self, context: ssl.SSLContext | None, host: str) -> None:
        self.outer: Any = self if context is None else _Tls(context, host, self)
        self.ready: Deferred[None] = Deferred(lambda _: self._abort())
        self._waiting: Deferred[Any] | None = self.ready
        self.is_open = True
        self._is_new = True
        self._buffer = bytearray()
        self._response: Response | None = None
        self._reader: Reader | None = None
        self._bytes_left = inf
        self._chunk_bytes_left: int | None = None  # None: a chunk's size comes next

    def request(
        self, data: bytes, reader: Reader | None = None, bytes_max: float = inf
    ) -> Deferred[Response]:
        """Send a whole request. If it fails or is cancelled, the connection is closed.

        :param reader: for the body of a successful answer.
        :param bytes_max: a longer answer fails with `LongAnswer`.
        """
        waiting: Deferred[Response] = Deferred(lambda _: self._abort())
        self._waiting, self._reader, self._response = waiting, reader, None
        self._bytes_left = bytes_max
        self.transport.write(data)
        return waiting

    def close(self, why: str = "it does not answer") -> None:
        self._fail(Broken(why))

    def connectionMade(self) -> None:
        self.outer.transport.setTcpNoDelay(True)
        self._finish(None)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.is_open = False
        hint = ": if it wants TLS, begin --engine with etcds://"
        self.close("it has closed the connection" + hint * (self._is_new and self.outer is self))

    def dataReceived(self, data: bytes) -> None:
        self._bytes_left -= len(data)
        if self._bytes_left < 0:
            self._fail(LongAnswer())
        if self.is_open:
            self._buffer += data
            self._is_new = False
            try:
                self._parse()
            except ValueError, IndexError, KeyError:
                self.close("its answer is not that of etcd")

    def tls_failed(self, error: ssl.SSLError) -> None:
        # With TLS 1.3, a client learns only after its request that its certificate is refused.
        reason = error.reason or ""
        is_unseen = self._is_new and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason)
        self._fail((Rejected if is_unseen else Broken)(_explain(error)))

    def _parse(self) -> None:
        """:raises ValueError: when it is no HTTP."""
        if self._waiting is None:
            raise ValueError("nothing was asked")
        response = self._response = self._response or self._take_head()
        if response is None:
            return
        if b"transfer-encoding" in response.headers:
            is_whole = self._take_chunks(response.body)
        else:
            response.body.extend(self._buffer)
            self._buffer.clear()
            is_whole = len(response.body) >= int(response.headers.get(b"content-length", 0))
        is_enough = response.status == 200 and self._reader and self._reader(response.body)
        if is_whole or is_enough:
            if not is_whole or response.headers.get(b"connection") == b"close":
                self._abort()
            self._finish(response)

    def _take_head(self) -> Response | None:
        end = self._buffer.find(b"\r\n\r\n")
        if end < 0:
            if len(self._buffer) > HEAD_BYTES_MAX:
                raise ValueError("the head has no end")
            return None
        first, *lines = bytes(self._buffer[:end]).lower().split(b"\r\n")
        del self._buffer[: end + 4]
        headers = {name: value.strip() for name, value in (each.split(b":", 1) for each in lines)}
        return Response(int(first.split()[1]), headers, bytearray())

    def _take_chunks(self, body: bytearray) -> bool:
        """Move what has come to *body*: a chunk may have any size. Return whether that was all."""
        buffer = self._buffer
        while True:
            if self._chunk_bytes_left is not None:
                part = buffer[: self._chunk_bytes_left]
                body += part
                del buffer[: len(part)]
                self._chunk_bytes_left -= len(part)
                if len(buffer) < 2:
                    return False
                del buffer[:2]
                self._chunk_bytes_left = None
            if (line_end := buffer.find(b"\r\n")) < 0:
                return False
            size = int(buffer[:line_end].partition(b";")[0], 16)
            if size < 0:
                raise ValueError("a chunk has no size")
            if size == 0:
                if (end := buffer.find(b"\r\n\r\n", line_end)) >= 0:  # after its trailers
                    del buffer[: end + 4]
                return end >= 0
            del buffer[: line_end + 2]
            self._chunk_bytes_left = size

    def _abort(self) -> None:
        if self.is_open:
            self.is_open = False
            if self.outer.transport is not None:
                self.outer.transport.abortConnection()

    def _fail(self, error: Broken | LongAnswer) -> None:
        self._abort()
        self._finish(Failure(error))

    def _finish(self, result: Response | Failure | None) -> None:
        waiting, self._waiting, self._response = self._waiting, None, None
        if waiting is not None and not waiting.called:
            waiting.callback(result)


class _Tls(TlsTransport):
    """Reports a failure at once and with OpenSSL's reason, which tells whether a write was seen."""

    def __init__(self, context: ssl.SSLContext, host: str, http: HttpConnection) -> None:
        super().__init__(
            context, host, lambda _: http, lambda _: None, lambda _: http.connectionLost()
        )
        self._http = http

    def fail(self, error: ssl.SSLError) -> None:
        self._http.tls_failed(error)


def _explain(error: ssl.SSLError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is refused: {error.verify_message.rstrip('.')}"
    why = (error.reason or "no reason").rpartition("ALERT_")[2].replace("_", " ").lower()
    if "certificate" in why or "unknown ca" in why:
        return f"it wants a client certificate that it trusts: {why}"
    return f"TLS has failed: {why}"
