"""Relays a connection to another member, for a caller that cannot reach it.

Rule 1: the caller names a member, never an address. The node dials only the IP address at which
its own link has that member. Another node may be there by now, so the caller checks who answers.

Rule 2: the node copies bytes and adds none. So the member sees the caller's certificate, and never
this node's.

Rule 3: the caller's `Connection` stays with the server. So the tunnel ends when that is idle, when
its certificate is revoked or expires, and when the node stops.

Rule 4: while one end does not read, the node does not read from the other.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IPushProducer, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.protocols import amp
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.errors import Refused, Unavailable
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.peers import Peers, leads_to
from kvtwist.node.port.admission import Admission
from kvtwist.wire.commands import Tunnel
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.handshake import shown
from kvtwist.wire.net.endpoint import Dialer, OneProtocol, endpoint

CONNECT_SECONDS: Final = 1.0


class Tunnels:
    """The responder of `Tunnel`."""

    def __init__(
        self, reactor: Any, cluster: Cluster, peers: Peers, admission: Admission, events: NodeEvents
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._peers = peers
        self._admission = admission
        self._events = events

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {Tunnel: self._tunnel}

    def _tunnel(self, caller: Connection, arguments: Arguments) -> Arguments | Deferred[Arguments]:
        name = arguments["member"]
        if name == self._cluster.me.name:
            return {"is_here": True}
        address = self._address_of(name)
        self._admission.check_room_for_tunnel()
        if arguments["dry_run"]:
            return {"is_here": False}
        self._admission.add_tunnel(caller)
        far_end = _FarEnd(caller)
        there = endpoint(Dialer(self._reactor), address, CONNECT_SECONDS)
        dialling = there.connect(OneProtocol(far_end))
        answer: Deferred[Arguments] = Deferred(lambda _: dialling.cancel())

        def connected(_: object) -> None:
            if not answer.called:  # it is cancelled if the caller has gone
                answer.callback({"is_here": False})
            far_end.begin()

        def failed(failure: Failure) -> None:
            self._admission.remove_tunnel(caller)
            if not answer.called:
                answer.errback(self._unreachable(name, failure.getErrorMessage()))

        # Later, because `begin` must follow the answer, which has no callback yet.
        self._reactor.callLater(0, dialling.addCallbacks, connected, failed)
        return answer

    def _address_of(self, name: str) -> Address:
        """Rule 1."""
        members = self._cluster.founded().members
        address = next((each.address for each in members if each.name == name), None)
        if address is None:
            raise Refused(f"{self._cluster.me.name} knows no member {shown(name)}")
        link = next((each for each in self._peers.control() if each.address == address), None)
        if link is None or not leads_to(link, name):
            raise self._unreachable(name, (link and link.problem) or "another node is there")
        if name in self._events.silent_members:
            raise self._unreachable(name, "it is silent")
        return link.resolved

    def _unreachable(self, name: str, why: str) -> Unavailable:
        return Unavailable(f"{self._cluster.me.name} cannot reach {name}: {why}")


class _FarEnd(Protocol):
    """The connection to the member. The member speaks only after the caller."""

    transport: Any

    def __init__(self, caller: Connection) -> None:
        self._caller = caller
        self._is_open = False

    def begin(self) -> None:
        caller, transport = self._caller, self.transport
        self._is_open = bool(self.connected) and caller.divert(transport.write)
        if not self._is_open:
            transport.abortConnection()
            caller.abort()
            return
        if ITCPTransport.providedBy(transport):
            transport.setTcpNoDelay(True)
        caller.when_down(lambda _: transport.abortConnection())
        caller.transport.registerProducer(_Valve(transport), True)
        transport.registerProducer(_Valve(caller.transport), True)

    def dataReceived(self, data: bytes) -> None:
        if self._is_open:
            self._caller.transport.write(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self.connected = 0
        if self._is_open and self._caller.connected:
            self._caller.close()


@implementer(IPushProducer)
class _Valve:
    """Rule 4. A transport itself is no use as the producer: it would close without its data."""

    def __init__(self, source: Any) -> None:
        self._source = source

    def pauseProducing(self) -> None:
        self._source.pauseProducing()

    def resumeProducing(self) -> None:
        self._source.resumeProducing()

    def stopProducing(self) -> None:
        """`connectionLost` follows."""
