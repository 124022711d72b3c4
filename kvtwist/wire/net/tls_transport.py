"""TLS between a TCP transport and the protocol of a connection.

To TCP this is a protocol, and to the protocol above it is a transport. That protocol exists only
after the TLS handshake, so no byte of an unauthenticated client reaches it.

Twisted has such a layer, too. It writes each piece by itself, and it needs pyOpenSSL in every
client (docs/internals/rejected.md).

Flow control needs nothing here: the protocol is the producer of the TCP transport, and pauses it.
"""

from __future__ import annotations

import contextlib
import ssl
import time
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.interfaces import ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure

from kvtwist.errors import HelloRefused

_RECORD_BYTES_MAX = 1 << 14


class TlsTransport(Protocol):
    """One end of a TLS connection.

    :param context: has the certificate of this end, and says which others are trusted.
    :param server_name: the host name that the certificate of the other end must have; ``None`` if
        the other end has connected.
    :param make_protocol: called after the TLS handshake. It returns the protocol, or ``None`` to
        close the connection.
    :param on_made: called with that protocol after its ``connectionMade``.
    :param on_failed: called if the connection ends without a protocol. It gets the reason, or
        ``None`` if the other end has closed the connection.

    :ivar has_heard: whether the other end has sent anything.
    """

    transport: Any

    def __init__(
        self,
        context: ssl.SSLContext,
        server_name: str | None,
        make_protocol: Callable[[Any], Any],
        on_made: Callable[[Any], None],
        on_failed: Callable[[HelloRefused | None], None],
    ) -> None:
        self._arrived, self._records = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(
            self._arrived,
            self._records,
            server_side=server_name is None,
            server_hostname=server_name,
        )
        self._make_protocol = make_protocol
        self._on_made = on_made
        self._on_failed = on_failed
        self._protocol: Any = None
        self._problem: HelloRefused | None = None
        self._is_closing = self.has_heard = False

    # -- the protocol of a TCP transport --------------------------------------------------------

    def connectionMade(self) -> None:
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
        self._continue_handshake()

    def dataReceived(self, data: bytes) -> None:
        if self._problem is not None:
            return
        self._arrived.write(data)
        if self._protocol is None:
            self.has_heard = True
            self._continue_handshake()
            if self._protocol is None:
                return
        try:
            arrived = self._read()
        except ssl.SSLError as error:
            self.fail(error)
            return
        if arrived:
            self._protocol.dataReceived(arrived)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        problem = self._problem
        if self._protocol is None:
            self._on_failed(problem)
        else:
            self._protocol.connectionLost(reason if problem is None else Failure(problem))

    def _continue_handshake(self) -> None:
        try:
            self._tls.do_handshake()
        except ssl.SSLWantReadError:
            self._flush()
            return
        except ssl.SSLError as error:
            self.fail(error)
            return
        self._flush()
        try:
            self.check_peer(self._tls.getpeercert())
        except HelloRefused as error:
            self.refuse(error)
            return
        protocol = self._make_protocol(self)
        if protocol is None:
            self.transport.loseConnection()
            return
        self._protocol = protocol
        protocol.makeConnection(self)
        self._on_made(protocol)

    def check_peer(self, found: dict[str, Any] | None) -> None:
        """:param found: the certificate that OpenSSL has verified, if the context asks for one.
        :raises HelloRefused: to refuse it."""

    def _read(self) -> bytes:
        """Everything that has arrived, in one piece: one for each record would cost more."""
        pieces: list[bytes] = []
        tls, arrived = self._tls, self._arrived
        while size_bytes := arrived.pending or tls.pending():
            try:
                # Python allocates as many bytes as it may read. A record is longer than its data.
                piece = tls.read(min(size_bytes, _RECORD_BYTES_MAX))
            except ssl.SSLWantReadError:
                break
            if not piece:
                break  # the other end will close the connection now
            pieces.append(piece)
        if self._records.pending:
            self._flush()
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def fail(self, error: ssl.SSLError) -> None:
        """TLS has failed, in the handshake or later. Close the connection."""
        self._flush()  # tells the other end why
        self.hang_up(explain(error))

    def refuse(self, error: HelloRefused) -> None:
        """There is TLS, but this end does not accept the certificate."""
        self.hang_up(error)

    def hang_up(self, error: HelloRefused) -> None:
        """Close the connection because of *error*."""
        self._problem = error
        self.transport.unregisterProducer()  # otherwise TCP would wait for it
        self.transport.loseConnection()

    def _flush(self) -> None:
        records = self._records.read()
        if records:
            self.transport.write(records)

    # -- the transport of a protocol ------------------------------------------------------------

    @property
    def disconnecting(self) -> bool:
        return bool(self._is_closing or self.transport.disconnecting)

    def encrypt(self, data: bytes) -> bytes:
        """The records for *data*. Send them before any others."""
        if self._is_closing or self._problem is not None or not data:
            return b""
        self._tls.write(data)
        return self._records.read()

    def write(self, data: bytes) -> None:
        self.transport.write(self.encrypt(data))

    def writeSequence(self, data: list[bytes]) -> None:
        self.write(b"".join(data))

    def loseConnection(self) -> None:
        """Say that nothing more follows, and close the connection after all data has left."""
        self._say_goodbye()
        self.transport.loseConnection()

    def _say_goodbye(self) -> None:
        if not self._is_closing:
            self._is_closing = True
            with contextlib.suppress(ssl.SSLError):  # the other end has not said the same yet
                self._tls.unwrap()
            self._flush()

    def abortConnection(self) -> None:
        abort = getattr(self.transport, "abortConnection", self.transport.loseConnection)
        abort()

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self.transport.registerProducer(producer, streaming)

    def unregisterProducer(self) -> None:
        self.transport.unregisterProducer()

    def pauseProducing(self) -> None:
        self.transport.pauseProducing()

    def resumeProducing(self) -> None:
        self.transport.resumeProducing()

    def getPeer(self) -> Any:
        return self.transport.getPeer()

    def getHost(self) -> Any:
        return self.transport.getHost()

    def getHandle(self) -> Any:
        return self.transport.getHandle()


def explain(error: ssl.SSLError) -> HelloRefused:
    """Say in plain words why a TLS handshake has failed."""
    if isinstance(error, ssl.SSLCertVerificationError):
        why = error.verify_message.rstrip(".")
        text = f"the certificate is refused: {why}"
        if error.verify_code in _ABOUT_TIME:
            text += f" (the clock of this machine says {time.strftime('%Y-%m-%d %H:%M')})"
    elif "ALERT" in (error.reason or ""):
        why = error.reason.rpartition("ALERT_")[2].replace("_", " ").lower()
        text = f"the other end refuses the certificate: {why}"
    else:
        why = (error.reason or str(error)).replace("_", " ").lower()
        text = f"the TLS handshake has failed: {why}"
    return HelloRefused(text, reason="certificate")


_ABOUT_TIME: Final = (9, 10)
"""OpenSSL's codes for a certificate that is not valid yet, and one that has ended."""
