"""One client's connection.

Rule 1: A request is parsed when the response before it is with the kernel, in a later turn of the
reactor. So a pipeline neither starves other clients nor piles up responses.
Rule 2: Thousands of responses may share one body. A connection copies one slice of it at a time.
Rule 3: Whenever it waits for the client, it has a deadline.
"""

from __future__ import annotations

import math
import socket
from contextlib import suppress
from typing import Any, Final
from typing import Protocol as Interface

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IHalfCloseableProtocol, IPullProducer, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.proxies.common.connections import Connections
from kvtwist.proxies.http.config import Limits
from kvtwist.proxies.http.guard import WrongToken
from kvtwist.proxies.http.messages import Request, Response
from kvtwist.proxies.http.parser import Incoming, Parser
from kvtwist.proxies.http.responses import CLOSE, CONTINUE, Refused, head_of
from kvtwist.wire.connection.direct_write import write_directly
from kvtwist.wire.net.tls_transport import TlsTransport

READ_AHEAD_BYTES: Final = 16 << 10
BODIES_SHARE: Final = 0.75
SLICE_BYTES: Final = 8 << 10
SLICES_PER_TURN: Final = 16
KERNEL_UNSENT_BYTES: Final = 32 << 10
"""By default the kernel takes megabytes for each client that does not read."""
LINGER_SECONDS: Final = 2.0
"""After the last response, input is discarded for so long. A socket that is closed with unread
input is reset, and the client would lose the response."""

# The states of a connection. An enum would cost more on each request.
_IDLE, _RECEIVING, _RUNNING, _SENDING, _CLOSED = range(5)

_NO_ROOM: Final = "the proxy is at --held-bytes-max, and nothing was changed: try again"

_log = Logger(namespace="kvtwist.http")


class Owner(Interface):
    """What a connection needs of its server."""

    reactor: Any
    limits: Limits
    connections: Connections[Any]
    running: Any
    date: bytes

    def admit(self, request: Incoming) -> int:
        """As for `Parser`."""

    def answer(self, request: Request) -> Deferred[Response]: ...

    def count(self, status: int, seconds: float | None) -> None:
        """A response is ready. Refusals and blocking queries have no *seconds*."""

    def share(self, body: bytes, more_users: int) -> None:
        """One more connection holds *body*, or one fewer."""


@implementer(IHalfCloseableProtocol, IPullProducer)
class Connection(Protocol):
    """It is the producer of its transport, which so tells when it has sent everything.

    :ivar deadline: after it, the owner calls `expire`.
    """

    transport: Any

    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._parser: Parser | None = Parser(self._admit, lambda: self._write(CONTINUE))
        self._state = _IDLE
        self._input = bytearray()
        self._request_bytes = self._reserved_bytes = 0
        self._answer: Deferred[Response] | None = None
        self._started: float | None = None  # not for a blocking query
        self._connection = b""
        self._is_head = False
        self._body = b""
        self._sent_bytes = 0  # of `_body`
        self._buffered_bytes = 0  # in the transport
        self._counted_bytes = 0
        self._next_turn: Any = None
        self._is_unauthenticated = True
        self._is_reading = True
        self._has_input_ended = self._has_output_ended = False
        self.deadline = math.inf

    @property
    def held_bytes(self) -> int:
        return self._counted_bytes + len(self._body)

    def connectionMade(self) -> None:
        self._tls = self.transport if isinstance(self.transport, TlsTransport) else None
        self._tcp = self.transport if self._tls is None else self._tls.transport
        if ITCPTransport.providedBy(self._tcp):
            self._tcp.setTcpNoDelay(True)
            self._tcp.setTcpKeepAlive(True)
            with suppress(KeyError, OSError):  # not every system has it
                option = socket.IPPROTO_TCP, vars(socket)["TCP_NOTSENT_LOWAT"]
                self.transport.getHandle().setsockopt(*option, KERNEL_UNSENT_BYTES)
        self.transport.registerProducer(self, False)

    # -- requests -------------------------------------------------------------------------------

    def dataReceived(self, data: bytes) -> None:
        if self._parser is not None:
            self._input += data
            self.advance()

    def advance(self) -> None:
        if self._state <= _RECEIVING and self._next_turn is None:
            if self._input and (
                not self._is_unauthenticated or self._owner.connections.may_log_in(self)
            ):
                self._parse()
            if self._has_input_ended and not self._input and self._state <= _RECEIVING:
                self._close()
        if self._has_input_ended:
            if self._state == _RUNNING and self._started is None:  # nobody waits for it
                self._drop()
        elif self._is_reading != (len(self._input) < READ_AHEAD_BYTES):
            self._is_reading = not self._is_reading
            (self._tcp.resumeProducing if self._is_reading else self._tcp.pauseProducing)()
        self._count_held()

    def _parse(self) -> None:
        assert self._parser is not None
        if self._state == _IDLE and self._input == b"\r\n":  # RFC 9112, 2.2: it may follow a body
            self._input.clear()
            return
        try:
            request, rest = self._parser.feed(bytes(self._input))
            self._request_bytes += len(self._input) - len(rest)
            if self._request_bytes > SLICE_BYTES and not self._reserved_bytes:  # as with chunks
                self._check_room(self._request_bytes)
        except Refused as refusal:
            if isinstance(refusal, WrongToken):
                self._owner.connections.login_failed(self, refusal.token)
            self._refuse(refusal)
            return
        self._input = bytearray(rest)
        if request is not None:
            self._run(request)
        elif self._state == _IDLE:
            self._enter(_RECEIVING, self._owner.limits.transfer_seconds_max)

    def _admit(self, request: Incoming) -> int:
        self._is_head = request.method == b"HEAD"
        body_bytes_max = self._owner.admit(request)
        if self._is_unauthenticated:
            self._is_unauthenticated = False
            self._owner.connections.authenticated(self)
        if SLICE_BYTES < request.announced_bytes <= body_bytes_max:
            self._check_room(request.announced_bytes)
            self._reserved_bytes = request.announced_bytes
        return body_bytes_max

    def _check_room(self, request_bytes: int) -> None:
        """Refuse early. At the limit, requests that run would be cut off, with unknown outcomes."""
        others_bytes = self._owner.connections.held_bytes - self._counted_bytes
        if others_bytes + request_bytes > self._owner.limits.held_bytes_max * BODIES_SHARE:
            raise Refused(429, _NO_ROOM)

    def _run(self, request: Incoming) -> None:
        self._state, self.deadline, self._connection = _RUNNING, math.inf, request.connection
        may_block = "index" in request.query and request.method == b"GET"
        self._started = None if may_block else self._owner.reactor.seconds()
        body = bytes(request.body)
        self._answer = answer = self._owner.answer(
            Request(request.method, request.path, request.query, body, request.headers)
        )
        answer.addCallbacks(self._respond, self._failed)

    def _failed(self, failure: Failure) -> None:
        if self._state != _CLOSED:
            _log.failure("a bug: a request failed", failure)
            self._refuse(Refused(500, "the proxy failed to make the response; its log says why"))

    def _refuse(self, refusal: Refused) -> None:
        self._stop_parsing()
        self._connection, self._started = CLOSE, None
        self._respond(refusal.response)

    # -- responses ------------------------------------------------------------------------------

    def _respond(self, response: Response) -> None:
        if self._state == _CLOSED:
            return
        owner, started = self._owner, self._started
        owner.count(response.status, None if started is None else owner.reactor.seconds() - started)
        if not owner.running:
            self._connection = CLOSE
        body = b"" if self._is_head else response.body
        self._state, self._answer, self._is_head = _SENDING, None, False
        self._request_bytes = self._reserved_bytes = 0
        self._write(head_of(response, owner.date, self._connection) + body[:SLICE_BYTES])
        if len(body) > SLICE_BYTES:
            self._body, self._sent_bytes = body, SLICE_BYTES
            owner.share(body, 1)
        self._send()

    def _write(self, data: bytes) -> None:
        if rest := write_directly(
            self._tcp, data if self._tls is None else self._tls.encrypt(data)
        ):
            self._buffered_bytes += len(rest)
            self._tcp.write(rest)

    def _send(self) -> None:
        if self._state != _SENDING:
            return
        if self._body:
            self._write_slices()
        if self._body or self._buffered_bytes:
            self._enter(_SENDING, self._owner.limits.transfer_seconds_max)
            if not self._buffered_bytes:
                self._go_on_soon()
        elif self._connection == CLOSE:
            self._close()
        else:
            self._enter(_IDLE, self._owner.limits.idle_seconds_max)
            if self._input or self._has_input_ended:
                self._go_on_soon()
        self._count_held()

    def _write_slices(self) -> None:
        end = min(len(self._body), self._sent_bytes + SLICES_PER_TURN * SLICE_BYTES)
        while (start := self._sent_bytes) < end and not self._buffered_bytes:
            self._sent_bytes += SLICE_BYTES
            self._write(self._body[start : self._sent_bytes])
        if self._sent_bytes >= len(self._body):
            self._release_body()

    def resumeProducing(self) -> None:
        if self._buffered_bytes:
            self._buffered_bytes = 0
            self._go_on_soon()

    def _go_on_soon(self) -> None:
        if self._next_turn is None:
            self._next_turn = self._owner.reactor.callLater(0, self._go_on)

    def _go_on(self) -> None:
        self._next_turn = None
        self._send()
        self.advance()

    # -- time and memory ------------------------------------------------------------------------

    def _enter(self, state: int, seconds_max: float) -> None:
        self._state, self.deadline = state, self._owner.reactor.seconds() + seconds_max

    def _count_held(self) -> None:
        request_bytes = max(self._request_bytes, self._reserved_bytes)
        held_bytes = len(self._input) + request_bytes + self._buffered_bytes
        if more_bytes := held_bytes - self._counted_bytes:
            self._counted_bytes = held_bytes
            self._owner.connections.holds(more_bytes)

    def _release_body(self) -> None:
        body, self._body = self._body, b""
        if body:
            self._owner.share(body, -1)

    def _stop_parsing(self) -> None:
        if self._parser is not None:
            self._parser.discard()
        self._parser = None
        self._input.clear()
        self._request_bytes = self._reserved_bytes = 0

    # -- the end --------------------------------------------------------------------------------

    def expire(self) -> None:
        if self._state == _IDLE:
            self._close()
        elif self._state == _RECEIVING:
            self._refuse(Refused(408, "the request took over --transfer-seconds-max to arrive"))
        elif self._state == _CLOSED and self._has_output_ended:
            self._tcp.loseConnection()  # the kernel still sends what it has
        else:
            self._drop()

    def finish(self) -> None:
        self._connection = CLOSE
        if self._state == _IDLE:
            self._close()

    def abort(self) -> None:
        if self._state == _RECEIVING:
            self._refuse(Refused(429, _NO_ROOM))
        else:
            self._drop()

    def _close(self) -> None:
        self._release()
        self.transport.unregisterProducer()  # otherwise the transport would wait for it
        if self._has_input_ended:
            self.transport.loseConnection()
        else:
            self.transport.resumeProducing()
            self.transport.loseWriteConnection()

    def _drop(self) -> None:
        self._release()
        self.transport.abortConnection()

    def _release(self) -> None:
        self._enter(_CLOSED, LINGER_SECONDS)
        self._stop_parsing()
        self._release_body()
        self._buffered_bytes = 0
        self._count_held()
        pending, self._answer, self._next_turn = (self._answer, self._next_turn), None, None
        for each in pending:
            if each is not None:
                each.cancel()

    def readConnectionLost(self) -> None:
        self._has_input_ended = True
        if self._state == _CLOSED:
            self.transport.loseConnection()
        self.advance()

    def writeConnectionLost(self) -> None:
        """All responses are with the kernel."""
        self._has_output_ended = True

    def stopProducing(self) -> None:
        """`connectionLost` follows."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._release()
        self._owner.connections.ended(self)
