"""Connects to a member through another one (`kvtwist.wire.commands.Tunnel`).

The link's own TLS handshake and `Hello` run inside the tunnel. So the member checks the caller's
certificate, and the relay can neither read nor change anything.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IProtocolFactory, IStreamClientEndpoint
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.errors import NotSent
from kvtwist.wire.commands import Tunnel
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.link.secure_endpoint import SecureEndpoint
from kvtwist.wire.net.endpoint import Dialer, OneProtocol, endpoint
from kvtwist.wire.tls import Tls

STEP_SECONDS: Final = 2.0
"""The timeout of each step. A relay needs up to half of it to connect."""


@implementer(IStreamClientEndpoint)
class TunnelEndpoint:
    """:param find_relay: called for each attempt. It returns the address of a node, or raises."""

    def __init__(
        self,
        dialer: Dialer,
        member: str,
        find_relay: Callable[[], Awaitable[Address]],
        timeouts: Timeouts,
        tls: Tls | None,
    ) -> None:
        self._dialer = dialer
        self._member = member
        self._find_relay = find_relay
        self._timeouts = timeouts
        self._tls = tls

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return Deferred.fromCoroutine(self._connect(protocolFactory))

    async def _connect(self, factory: IProtocolFactory) -> Any:
        relay = endpoint(self._dialer, await self._find_relay(), STEP_SECONDS)
        asking = Connection(self._timeouts)
        entrance = _Entrance(asking)
        began = self._timeouts.seconds()
        await self._secured(relay).connect(OneProtocol(entrance))
        seconds = STEP_SECONDS + self._timeouts.seconds() - began  # more for a distant relay
        try:
            answer = await asking.call(Tunnel, {"member": self._member}, seconds)
            inside = entrance if answer["is_here"] else self._secured(entrance)
            return await inside.connect(factory)
        except Exception:
            entrance.transport.abortConnection()
            raise

    def _secured(self, plain: IStreamClientEndpoint) -> IStreamClientEndpoint:
        return plain if self._tls is None else SecureEndpoint(self._dialer, plain, self._tls)


@implementer(IStreamClientEndpoint)
class _Entrance(Protocol):
    """A connection to a relay. It belongs to *first* until `connect` gives it another protocol."""

    transport: Any

    def __init__(self, first: Protocol) -> None:
        self._protocol: Any = first

    def connectionMade(self) -> None:
        self._protocol.makeConnection(self.transport)

    def dataReceived(self, data: bytes) -> None:
        self._protocol.dataReceived(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.connected = 0
        self._protocol.connectionLost(reason)

    def connect(self, protocolFactory: IProtocolFactory) -> Deferred[Any]:
        return maybeDeferred(self._hand_over, protocolFactory)

    def _hand_over(self, factory: IProtocolFactory) -> Any:
        if not self.connected:
            raise NotSent("the relay has closed the connection")
        self.transport.unregisterProducer()
        self._protocol = factory.buildProtocol(self.transport.getPeer())
        self._protocol.makeConnection(self.transport)
        return self._protocol
