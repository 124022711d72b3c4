"""The port of a node that has a certificate: a caller gets a connection after the TLS handshake.

No byte of a caller without a certificate reaches the parser of AMP. It only costs one of a few
places, for a few seconds. `Admission` then decides whether the connection may stay.

**Strangers must not keep a member out.** When all places are taken, the IP address with the most of
them loses its oldest one. TLS handshakes also take turns, because each costs the processor time.
The next turn belongs to the address that has the fewest places, and to its latest caller.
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

PLACES: Final = 64
HANDSHAKE_SECONDS_MAX: Final = 5.0
TURN_SECONDS: Final = 0.01
"""The time between two turns. A TLS handshake costs a node about a tenth of it."""
TURNS_SAVED_MAX: Final = 20
"""So many turns that nobody needed can follow each other at once."""

_TLS_FIRST_BYTE: Final = b"\x16"
_AMP_FIRST_BYTE: Final = b"\0"
_NO_CERTIFICATE: Final = "this node needs a certificate: use --cert=FILE"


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

    :ivar callers: those whose TLS handshake has not ended, with their IP addresses.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        tls: Tls,
        accept: Accept,
        on_refused: Callable[[str, str], None] = lambda *_: None,
    ) -> None:
        self._on_refused = on_refused
        self._reactor = reactor
        self._tls = tls
        self._accept = accept
        self._rate_limited_log = RateLimitedLog(_log, reactor.seconds)
        self._waiting: dict[_Caller, None] = {}
        self._next_turn_at = float("-inf")
        self._timer: Any = None
        self.callers: dict[_Caller, str] = {}

    def buildProtocol(self, addr: Any) -> _Caller:
        host = str(getattr(addr, "host", ""))
        if len(self.callers) >= PLACES:
            self._make_room()
        caller = _Caller(self, self._tls, lambda principal: self._accept(addr, principal))
        self.callers[caller] = host
        caller.timeout = self._reactor.callLater(HANDSHAKE_SECONDS_MAX, caller.abortConnection)
        return caller

    def _make_room(self) -> None:
        [(host, _)] = Counter(self.callers.values()).most_common(1)
        oldest = next(caller for caller, its_host in self.callers.items() if its_host == host)
        self.leave(oldest)
        oldest.abortConnection()

    def leave(self, caller: _Caller) -> None:
        """The TLS handshake of *caller* has ended."""
        if self.callers.pop(caller, None) is not None:
            self._waiting.pop(caller, None)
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
        """Call `_Caller.begin` when it is its turn."""
        self._waiting[caller] = None
        if self._timer is None:
            self._take_turns()

    def _take_turns(self) -> None:
        self._timer = None
        now = self._reactor.seconds()
        self._next_turn_at = max(self._next_turn_at, now - TURNS_SAVED_MAX * TURN_SECONDS)
        while self._waiting and self._next_turn_at <= now:
            self._next_turn_at += TURN_SECONDS
            places = Counter(self.callers.values())
            latest_first = reversed(self._waiting)
            caller = min(latest_first, key=lambda each: places[self.callers[each]])
            del self._waiting[caller]
            caller.begin()
        if self._waiting:
            self._timer = self._reactor.callLater(self._next_turn_at - now, self._take_turns)

    def stopFactory(self) -> None:
        """The port is closed."""
        for caller in [*self.callers]:
            caller.abortConnection()


class _Caller(SecureTransport):
    """A caller, from its first byte on."""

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
        self._has_begun = False
        self._first = b""

    def dataReceived(self, data: bytes) -> None:
        if self._has_begun:
            super().dataReceived(data)
        elif data.startswith(_TLS_FIRST_BYTE):
            self.transport.pauseProducing()
            self._first = data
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

    def begin(self) -> None:
        """Begin the TLS handshake."""
        self._has_begun = True
        self.transport.resumeProducing()
        super().dataReceived(self._first)
