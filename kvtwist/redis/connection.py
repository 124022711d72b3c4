"""One client's connection: it reads requests, begins them in order, and writes their replies.

Rule 1: A request begins when the one before it has its reply, or together with it.
Rule 2: Each request that has arrived is carried out, also if the client has gone, as in Redis.
Rule 3: Clients send unanswered requests again on a new connection. So the proxy closes a connection
between requests, except for a client that does not read its replies or holds too much memory.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final
from typing import Protocol as Interface

from twisted.internet.interfaces import IHalfCloseableProtocol, IPushProducer, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.redis.config import Limits
from kvtwist.redis.failures import error_of
from kvtwist.redis.resp import Error, Parser, Reply, Request, encode, size_bytes
from kvtwist.redis.session import Session
from kvtwist.wire.connection.direct_write import write_directly

STRANGER_BYTES_MAX: Final = 16 << 10
"""Of a request, and of unread replies, until the client has given the password."""
UNREAD_SECONDS_MAX: Final = 30.0


class Owner(Interface):
    """What a connection needs of its proxy."""

    reactor: Any
    limits: Limits
    commands: int

    def holds(self, more_bytes: int) -> None:
        """A connection holds more memory, or less."""

    def authenticated(self, connection: Connection) -> None: ...

    def ended(self, connection: Connection) -> None:
        """It is closed, and none of its requests runs."""


@implementer(IHalfCloseableProtocol, IPushProducer)
class Connection(Protocol):
    """It is the producer of its transport, which so tells when replies pile up.

    :ivar held_bytes: of requests and unread replies.
    """

    transport: Any

    def __init__(self, owner: Owner, session: Session) -> None:
        self._owner = owner
        self._limits = owner.limits
        self._session = session
        self._parser = Parser(STRANGER_BYTES_MAX)
        self._requests: deque[Request] = deque()
        self._sizes: deque[int] = deque()  # of those, and of the ones that run
        self._request_bytes = 0
        self._broken: Error | None = None  # what follows `_requests` is no request
        self._unread_bytes = 0
        self._is_congested = False
        self._stall: Any = None
        self._is_stranger = True
        self._is_reading = True
        self._is_running = False
        self._is_advancing = False
        self._has_all_input = False
        self._is_closing = False
        self._is_lost = False
        self.held_bytes = 0

    def connectionMade(self) -> None:
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        self._advance()

    def dataReceived(self, data: bytes) -> None:
        if not self._session.is_over and self._broken is None:
            self._parser.feed(data)
            self._advance()

    def readConnectionLost(self) -> None:
        self._has_all_input = True
        self._advance()

    def writeConnectionLost(self) -> None:
        """The proxy never closes only that half."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._is_lost = self._has_all_input = self._is_closing = True
        self.resumeProducing()

    def pauseProducing(self) -> None:
        self._is_congested = True

    def resumeProducing(self) -> None:
        """The transport has sent all replies."""
        self._is_congested, self._unread_bytes = False, 0
        if self._stall is not None and self._stall.active():
            self._stall.cancel()
        self._stall = None
        self._advance()

    def stopProducing(self) -> None:
        """`connectionLost` follows."""

    def finish(self) -> None:
        """Answer the request that runs, begin no other, and close."""
        self._session.is_over = True
        self._advance()

    def abort(self) -> None:
        self._session.is_over = self._is_closing = True
        self._owner.holds(-self.held_bytes)
        self.held_bytes = 0
        self.transport.abortConnection()

    def _advance(self) -> None:
        if self._is_advancing:
            return
        self._is_advancing = True
        session, requests, ready = self._session, self._requests, self._read_ahead
        try:
            while not session.is_over and ready() and not self._is_running:
                if self._unread_bytes and self._is_stalled():
                    break
                result = session.take(requests)
                if isinstance(result, list):
                    self._answer(result)
                else:
                    self._is_running = True
                    result.addCallback(self._answered)
        except Exception:  # a fault of the proxy: the client must not wait for ever
            self._broken, session.is_over = error_of(Failure()), True
            self._answer([self._broken])
        finally:
            self._is_advancing = False
        self._settle()

    def _read_ahead(self) -> bool:
        """Returns whether there is a request. A stranger's next one may be ``AUTH``, which raises
        the limits for those after it."""
        parser, limits, requests = self._parser, self._limits, self._requests
        if self._is_stranger and self._session.login.is_authenticated:
            self._is_stranger, parser.bytes_max = False, limits.request_bytes_max
            self._owner.authenticated(self)
        while self._broken is None and not self._is_full():
            try:
                request = parser.next()
            except Error as error:
                self._broken = error.with_traceback(None)
                break
            if request is None:
                break
            requests.append(request)
            self._sizes.append(size := size_bytes(request))
            self._request_bytes += size
        return bool(requests)

    def _is_full(self) -> bool:
        depth_max = 1 if self._is_stranger else self._limits.pipeline_max
        return len(self._requests) >= depth_max or self._request_bytes >= self._parser.bytes_max

    def _is_stalled(self) -> bool:
        limit = STRANGER_BYTES_MAX if self._is_stranger else self._limits.reply_bytes_unread_max
        if self._unread_bytes > limit:
            self._wait_for_reader()
        return self._stall is not None

    def _wait_for_reader(self) -> None:
        if self._stall is None:
            self._stall = self._owner.reactor.callLater(UNREAD_SECONDS_MAX, self.abort)

    def _answered(self, replies: list[Reply]) -> None:
        self._is_running = False
        self._answer(replies)
        self._advance()

    def _answer(self, replies: list[Reply]) -> None:
        while len(self._sizes) > len(self._requests):
            self._request_bytes -= self._sizes.popleft()
        self._owner.commands += len(replies)
        if self._is_closing:
            return
        protocol = self._session.login.protocol
        data = b"".join([encode(reply, protocol) for reply in replies])
        if self._is_congested or self._requests:  # more follows: one system call for all
            rest = data
        else:
            rest = write_directly(self.transport, data)
        if rest:
            self.transport.write(rest)
        if self._is_congested:
            self._unread_bytes += len(data)

    def _settle(self) -> None:
        """Close, or set what is read and what counts as held."""
        session = self._session
        is_drained = not self._requests and (self._has_all_input or self._broken is not None)
        if not self._is_running and (session.is_over or is_drained):
            self._close()
        elif self._is_reading == self._is_full() and not self._has_all_input:
            self._is_reading = not self._is_reading
            (
                self.transport.resumeProducing
                if self._is_reading
                else self.transport.pauseProducing
            )()
        held_bytes = self._unread_bytes + self._request_bytes
        held_bytes += self._parser.held_bytes + session.queued_bytes
        if session.is_over and self._is_closing:
            held_bytes = min(self.held_bytes, self._unread_bytes)
        if held_bytes != self.held_bytes:
            more_bytes, self.held_bytes = held_bytes - self.held_bytes, held_bytes
            self._owner.holds(more_bytes)

    def _close(self) -> None:
        if self._broken is not None and not self._session.is_over:
            self._answer([self._broken])
        self._session.is_over = True
        if self._is_lost:
            self._owner.ended(self)
        elif not self._is_closing:
            self._is_closing = True
            self._wait_for_reader()
            self.transport.unregisterProducer()  # otherwise the transport would wait for it
            self.transport.loseConnection()
