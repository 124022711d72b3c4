"""The port of a node that has a certificate: a caller gets a connection after the TLS handshake.

No byte of a caller without a certificate reaches the parser of AMP. It only costs a place, for a
few seconds. `Admission` then decides whether the connection may stay.

**A burst must not stop Raft.** Each step of a TLS handshake needs a turn. Turns get a measured
slice of each reactor iteration, and the other callers wait. Handshakes that have begun go first.

**Unauthenticated clients must not keep a member out.** When all places are taken, the IP address
with the most of them loses its oldest one. The next handshake belongs to the address that has the
fewest places. Its callers go in the order of arrival, but the latest goes first if the node cannot
serve them all.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger

from kvtwist.core.rights import Principal
from kvtwist.errors import HelloRefused
from kvtwist.wire.amp.boxes import ERROR, ERROR_CODE, ERROR_DESCRIPTION, write_box
from kvtwist.wire.codecs.error_codec import write_error
from kvtwist.wire.connection.http_hint import http_hint
from kvtwist.wire.connection.secure_transport import SecureTransport
from kvtwist.wire.rate_limited_log import RateLimitedLog
from kvtwist.wire.tls import Tls

PLACES: Final = 500
PLACES_MIN: Final = 64
"""Between these limits, there is a place for each free connection, because both need a file."""
HANDSHAKE_SECONDS_MAX: Final = 5.0
SLICE_SECONDS_MIN: Final = 0.005
SLICE_SECONDS_MAX: Final = 0.03
"""Between these limits, turns may take as long as the other work of the last iteration."""
STEPS_MAX: Final = 4
"""A handshake has two steps, or a few more if packets are split. Further ones get no priority."""
FIFO_SECONDS_MAX: Final = HANDSHAKE_SECONDS_MAX / 2
"""Once a caller has waited for so long, the latest one goes first."""

_TLS_FIRST_BYTE: Final = b"\x16"
_AMP_FIRST_BYTE: Final = b"\0"
_NO_CERTIFICATE: Final = "this node needs a certificate: use --cert=FILE"


def places_for(free_connections: int) -> int:
    """Count the callers that may wait for a connection."""
    return min(PLACES, max(PLACES_MIN, free_connections))


def _refusal(text: str) -> bytes:
    """An error as the answer to the first request: its tag is ``1`` in our client and in stock
    AMP."""
    code, description = write_error(HelloRefused(text, reason="certificate"))
    return write_box({ERROR: b"1", ERROR_CODE: code, ERROR_DESCRIPTION: description})


_log = Logger(namespace="kvtwist.node")

Accept: TypeAlias = "Callable[[Any, Principal], Protocol | None]"
"""Makes the protocol for an address and a caller; ``None`` if the node has no room."""


class SecurePort(Factory):
    """Accepts callers that have a certificate.

    :param on_refused: called with the IP address of a caller that is refused, and the reason.
    :param free_connections: counts the connections that the node could still accept.

    :ivar callers: those whose TLS handshake has not ended, with their IP addresses.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        tls: Tls,
        accept: Accept,
        on_refused: Callable[[str, str], None] = lambda *_: None,
        free_connections: Callable[[], int] = lambda: PLACES,
    ) -> None:
        self._free_connections = free_connections
        self._on_refused = on_refused
        self._reactor = reactor
        self._tls = tls
        self._accept = accept
        self._rate_limited_log = RateLimitedLog(_log, reactor.seconds)
        self._waiting: dict[_Caller, float] = {}  # since when
        self._begun: dict[_Caller, None] = {}  # those of them that go first
        self._slice_seconds = SLICE_SECONDS_MIN
        self._spent_seconds = 0.0
        self._timer: Any = None
        self.callers: dict[_Caller, str] = {}

    def buildProtocol(self, addr: Any) -> _Caller:
        host = str(getattr(addr, "host", ""))
        if self._is_full():
            self._make_room()
        caller = _Caller(self, self._tls, lambda principal: self._accept(addr, principal))
        self.callers[caller] = host
        caller.timeout = self._reactor.callLater(HANDSHAKE_SECONDS_MAX, caller.turn_away)
        return caller

    def _is_full(self) -> bool:
        return len(self.callers) >= places_for(self._free_connections())

    def _make_room(self) -> None:
        [(host, _)] = Counter(self.callers.values()).most_common(1)
        oldest = next(caller for caller, its_host in self.callers.items() if its_host == host)
        self._rate_limited_log.warn(f"{host}: connection refused: too many TLS handshakes at once")
        oldest.turn_away()

    def leave(self, caller: _Caller) -> None:
        """The TLS handshake of *caller* has ended."""
        if self.callers.pop(caller, None) is not None:
            self._waiting.pop(caller, None)
            self._begun.pop(caller, None)
            if caller.timeout.active():
                caller.timeout.cancel()

    def failed(self, caller: _Caller, error: HelloRefused | None) -> None:
        """:param error: ``None`` if the caller has only closed the connection."""
        host = self.callers.get(caller)
        self.leave(caller)
        if error is not None and host is not None:
            self._rate_limited_log.warn(f"{host}: connection refused: {error}")
            self._on_refused(host, str(error))

    def wait_for_turn(self, caller: _Caller) -> None:
        """Call `_Caller.step` when it is its turn."""
        self._waiting.setdefault(caller, self._reactor.seconds())
        if 0 < caller.steps < STEPS_MAX:
            self._begun[caller] = None
        self._take_turns()

    def _take_turns(self) -> None:
        while self._waiting and self._spent_seconds < self._slice_seconds:
            began = self._reactor.seconds()
            if self._timer is None:
                self._timer = self._reactor.callLater(0, self._next_iteration, began)
            caller = next(iter(self._begun), None) or self._next_to_begin(began)
            del self._waiting[caller]
            self._begun.pop(caller, None)
            caller.step()
            self._spent_seconds += self._reactor.seconds() - began

    def _next_iteration(self, began: float) -> None:
        other_seconds = self._reactor.seconds() - began - self._spent_seconds
        self._slice_seconds = min(max(SLICE_SECONDS_MIN, other_seconds), SLICE_SECONDS_MAX)
        self._timer, self._spent_seconds = None, 0.0
        self._take_turns()

    def _next_to_begin(self, now: float) -> _Caller:
        order = [*self._waiting]
        if self._is_full() or now - self._waiting[order[0]] > FIFO_SECONDS_MAX:
            order.reverse()
        by_host = Counter(self.callers.values())
        places = [by_host[self.callers[each]] for each in order]
        return order[places.index(min(places))]

    def stopFactory(self) -> None:
        """The port is closed."""
        for caller in [*self.callers]:
            self.leave(caller)
            caller.abortConnection()


class _Caller(SecureTransport):
    """A caller, from its first byte on.

    :ivar steps: how many turns it has had.
    """

    timeout: Any

    def __init__(
        self, port: SecurePort, tls: Tls, accept: Callable[[Principal], Protocol | None]
    ) -> None:
        super().__init__(
            tls,
            None,
            lambda transport: accept(transport.certificate.principal),
            lambda _: port.leave(self),
            lambda error: port.failed(self, error),
        )
        self._port = port
        self.steps = 0
        self._unread = b""

    def dataReceived(self, data: bytes) -> None:
        if self._protocol is not None:
            super().dataReceived(data)
        elif self not in self._port.callers:
            return
        elif self.steps or self._unread or data.startswith(_TLS_FIRST_BYTE):
            self.transport.pauseProducing()
            self._unread += data
            self._port.wait_for_turn(self)
        elif data.startswith(_AMP_FIRST_BYTE):
            self.transport.write(_refusal(_NO_CERTIFICATE))
            self.hang_up(HelloRefused("it has no certificate", reason="certificate"))
        else:
            if hint := http_hint(data):
                self.transport.write(hint)
            self.hang_up(HelloRefused("it does not speak TLS", reason="certificate"))

    def refuse(self, error: HelloRefused) -> None:
        """Say why in an answer to the first request."""
        self.write(_refusal(str(error)))
        super().refuse(error)

    def turn_away(self) -> None:
        """Close the connection for lack of time or room."""
        self._port.leave(self)
        if self.steps:
            self.abortConnection()
        else:
            # One byte shows that the port has TLS. Clients would take an alert for a refusal of
            # their certificate.
            self.transport.write(_TLS_FIRST_BYTE)
            self.transport.loseConnection()

    def step(self) -> None:
        """Continue the TLS handshake with what has arrived."""
        self.steps += 1
        self.transport.resumeProducing()
        data, self._unread = self._unread, b""
        super().dataReceived(data)
