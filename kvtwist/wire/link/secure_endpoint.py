"""Connects to a node with TLS."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.interfaces import IProtocolFactory, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.errors import HelloRefused
from kvtwist.wire.connection.secure_transport import SecureTransport
from kvtwist.wire.tls import NODE_HOST, Tls

HANDSHAKE_SECONDS_MAX = 5.0
"""The timeout of the TLS handshake. With less, clients of a busy node give up and add further
handshakes to its load."""


@implementer(IStreamClientEndpoint)
class SecureEndpoint:
    """Adds TLS to the connections of another endpoint.

    Each attempt ends when the TLS handshake has ended, or after `HANDSHAKE_SECONDS_MAX`.
    """

    def __init__(self, reactor: Any, endpoint: IStreamClientEndpoint, tls: Tls) -> None:
        self._reactor = reactor
        self._endpoint = endpoint
        self._tls = tls

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> Any:
        attempt = _Attempt(self._tls, factory)
        transport: Any = await self._endpoint.connect(attempt)
        try:
            return await attempt.when_made.addTimeout(HANDSHAKE_SECONDS_MAX, self._reactor)
        except TimeoutError:
            raise HelloRefused(
                "no answer in the TLS handshake: it is overloaded or frozen"
            ) from None
        finally:
            if not attempt.is_made:
                transport.abortConnection()


class _Attempt(Factory):
    """One connection.

    :ivar when_made: fires with the protocol after the TLS handshake.
    :ivar is_made: whether the TLS handshake has succeeded.
    """

    noisy = False

    def __init__(self, tls: Tls, factory: IProtocolFactory) -> None:
        self._tls = tls
        self._factory = factory
        self.when_made: Deferred[Any] = Deferred()
        self.is_made = False

    def buildProtocol(self, addr: Any) -> SecureTransport:
        def make_protocol(_: SecureTransport) -> Any:
            self.is_made = True
            return self._factory.buildProtocol(addr)

        self._transport = SecureTransport(
            self._tls, NODE_HOST, make_protocol, self.when_made.callback, self._failed
        )
        return self._transport

    def _failed(self, error: HelloRefused | None) -> None:
        if error is None and self._transport.has_heard:
            error = HelloRefused(
                "it hung up in the TLS handshake: it has too many new connections, or is stopping"
            )
        elif error is None:
            error = HelloRefused(
                "it hung up when TLS began: does it have a --cert? It may also be a busy node, or "
                "a proxy with no node behind it"
            )
        if not self.when_made.called:
            self.when_made.errback(Failure(error))
