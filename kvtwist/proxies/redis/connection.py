"""One client's connection: it reads requests, begins them in order, and writes their replies.

Rule 1: A request begins when the one before it has its reply, or together with it.
Rule 2: Each request that has arrived is carried out, also if the client has gone, as in Redis.
But not through an outage: its writes would take effect long after it has given up.
Rule 3: Clients send unanswered requests again on a new connection. So the proxy closes a connection
between requests, except for a client that does not read its replies or holds too much memory.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum, auto
from typing import Any, Final
from typing import Protocol as Interface

from twisted.internet.interfaces import IHalfCloseableProtocol, IPushProducer, ITCPTransport
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.status.histogram import Histogram
from kvtwist.errors import OutcomeUnknown, Overloaded, Unavailable
from kvtwist.proxies.common.connections import Connections
from kvtwist.proxies.redis.commands.unsupported import Unsupported
from kvtwist.proxies.redis.config import Limits
from kvtwist.proxies.redis.error_replies import error_of
from kvtwist.proxies.redis.resp import Error, Parser, Reply, Request, encode, size_bytes
from kvtwist.proxies.redis.session import Session
from kvtwist.wire.connection.direct_write import write_directly

UNAUTHENTICATED_BYTES_MAX: Final = 16 << 10
"""The size limit of a request, and of unread replies, until the client has given the password."""
UNREAD_SECONDS_MAX: Final = 30.0
LINGER_SECONDS: Final = 1.0
"""After the last reply, input is discarded for so long. A socket that is closed with unread input
is reset, and the client would lose replies."""
_COUNTED_AT_ONCE_BYTES: Final = 64 << 10


class _Phase(IntEnum):
    """How far a connection is closed. It may skip phases, and never goes back."""

    OPEN = auto()
    INPUT_ENDED = auto()
    """The client sends no more, and still gets its replies."""
    CLOSING = auto()
    """The proxy has closed its side, or aborted the connection. Later replies are dropped."""
    LOST = auto()
    """The socket is gone. Requests may still run (rule 2)."""


class Owner(Interface):
    """What a connection needs of its proxy."""

    reactor: Any
    limits: Limits
    connections: Connections[Any]
    durations: Histogram
    commands: int
    failed_commands: int

    def warn(self, line: str, /) -> None: ...

    def flush_soon(self, connection: Connection) -> None:
        """Call its `Connection.flush` at the end of this turn of the reactor."""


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
        self._parser = Parser(UNAUTHENTICATED_BYTES_MAX)
        self._requests: deque[Request] = deque()
        self._sizes: deque[int] = deque()  # of those, and of the ones that run
        self._request_bytes = 0
        self._broken: Error | None = None  # what follows `_requests` is no request
        self._replies: list[bytes] = []
        self._unread_bytes = 0
        self._is_congested = False
        self._stall: Any = None
        self._is_unauthenticated = True
        self._is_reading = True
        self._is_running = False
        self._is_advancing = False
        self._phase = _Phase.OPEN
        self.held_bytes = 0

    def connectionMade(self) -> None:
        if ITCPTransport.providedBy(self.transport):
            self.transport.setTcpNoDelay(True)
            self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        self.advance()

    def dataReceived(self, data: bytes) -> None:
        if not self._session.is_over and self._broken is None:
            self._parser.feed(data)
            self.advance()

    def readConnectionLost(self) -> None:
        self._reach(_Phase.INPUT_ENDED)
        if self._phase >= _Phase.CLOSING:
            self.transport.loseConnection()
        self.advance()

    def writeConnectionLost(self) -> None:
        """All replies are with the kernel."""
        self._cancel_stall()
        self._stall = self._owner.reactor.callLater(LINGER_SECONDS, self.transport.loseConnection)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._reach(_Phase.LOST)
        self._replies.clear()
        self.resumeProducing()

    def pauseProducing(self) -> None:
        self._is_congested = True

    def resumeProducing(self) -> None:
        """The transport has sent all replies."""
        self._is_congested, self._unread_bytes = False, sum(map(len, self._replies))
        self._cancel_stall()
        self.advance()

    def stopProducing(self) -> None:
        """`connectionLost` follows."""

    def finish(self) -> None:
        """Answer the request that runs, begin no other, and close."""
        self._session.is_over = True
        self.advance()

    def abort(self) -> None:
        self._session.is_over = True
        self._reach(_Phase.CLOSING)
        self._replies.clear()
        self._owner.connections.holds(-self.held_bytes)
        self.held_bytes = 0
        self.transport.abortConnection()

    def _reach(self, phase: _Phase) -> None:
        self._phase = max(self._phase, phase)

    def advance(self) -> None:
        if self._is_advancing:
            return
        self._is_advancing = True
        session, requests = self._session, self._requests
        try:
            while not session.is_over:
                if self._parser.has_input or self._is_unauthenticated:
                    self._read_ahead()
                if self._is_running or not requests or (self._unread_bytes and self._is_stalled()):
                    break
                if self._is_unauthenticated and not self._may_log_in():
                    break
                result = session.take(requests)
                if (secret := session.login.wrong_secret) is not None:
                    session.login.wrong_secret = None
                    self._owner.connections.login_failed(self, secret)
                if isinstance(result, list):
                    self._answer(result)
                else:
                    self._is_running = True
                    result.addBoth(self._answered, self._owner.reactor.seconds())
        except Exception:  # a fault of the proxy: the client must not wait for ever
            self._answer([error_of(Failure(), self._owner.warn)])
            session.is_over = True
        finally:
            self._is_advancing = False
        self._settle()

    def _read_ahead(self) -> None:
        """An unauthenticated client's next request may be ``AUTH``, which raises the limits for
        those after it."""
        parser = self._parser
        if self._is_unauthenticated and self._session.login.is_authenticated:
            self._is_unauthenticated, parser.bytes_max = False, self._limits.request_bytes_max
            self._owner.connections.authenticated(self)
        while parser.has_input and self._broken is None and not self._is_full():
            try:
                request = parser.next()
            except Error as error:
                self._broken = error.with_traceback(None)
                break
            if request is not None:
                self._requests.append(request)
                self._sizes.append(size := size_bytes(request))
                self._request_bytes += size

    def _may_log_in(self) -> bool:
        """An unauthenticated client that has gone does not wait for its turn."""
        may = self._owner.connections.may_log_in(self)
        if not may and self._phase is not _Phase.OPEN:
            self._session.is_over = True
        return may

    def _is_full(self) -> bool:
        depth_max = 1 if self._is_unauthenticated else self._limits.pipeline_max
        return len(self._requests) >= depth_max or self._request_bytes >= self._parser.bytes_max

    def _is_stalled(self) -> bool:
        limit = (
            UNAUTHENTICATED_BYTES_MAX
            if self._is_unauthenticated
            else self._limits.reply_bytes_unread_max
        )
        if self._unread_bytes > limit:
            self._wait_for_reader()
        return self._stall is not None

    def _wait_for_reader(self) -> None:
        if self._stall is None:
            self._stall = self._owner.reactor.callLater(UNREAD_SECONDS_MAX, self.abort)

    def _cancel_stall(self) -> None:
        if self._stall is not None and self._stall.active():
            self._stall.cancel()
        self._stall = None

    def _answered(self, replies: list[Reply] | Failure, started: float) -> None:
        self._owner.durations.add(self._owner.reactor.seconds() - started)
        self._is_running = False
        if isinstance(replies, Failure):
            if self._phase is not _Phase.OPEN and replies.check(Unavailable, OutcomeUnknown):
                self._session.is_over = True
            failed = len(self._sizes) - len(self._requests)
            if replies.check(Unavailable, OutcomeUnknown, Overloaded):
                self._owner.failed_commands += failed
            replies = [error_of(replies, self._owner.warn)] * failed
        self._answer(replies)
        self.advance()

    def _answer(self, replies: list[Reply]) -> None:
        while len(self._sizes) > len(self._requests):
            self._request_bytes -= self._sizes.popleft()
        self._owner.commands += len(replies)
        if self._phase >= _Phase.CLOSING:
            return
        protocol = self._session.login.protocol
        if not self._replies:
            self._owner.flush_soon(self)
        for reply in replies:
            if isinstance(reply, Unsupported):
                self._session.shared.unsupported(reply.name)
            self._replies.append(data := encode(reply, protocol))
            self._unread_bytes += len(data)
        if self._unread_bytes > _COUNTED_AT_ONCE_BYTES:  # many may get a long value in this turn
            self._count_held()

    def flush(self) -> None:
        """Write the replies, and go on if they have held up the next request."""
        self._write()
        if self._stall is None:
            self._count_held()
        elif not self._is_congested and self._phase < _Phase.CLOSING:
            self.resumeProducing()

    def _write(self) -> None:
        data, self._replies = b"".join(self._replies), []
        if data and self._phase < _Phase.CLOSING and (rest := write_directly(self.transport, data)):
            self.transport.write(rest)
        if not self._is_congested:
            self._unread_bytes = 0

    def _settle(self) -> None:
        """Close, or say whether to read on."""
        is_open = self._phase is _Phase.OPEN
        is_drained = not self._requests and (not is_open or self._broken is not None)
        if not self._is_running and (self._session.is_over or is_drained):
            self._close()
        elif is_open:
            self._set_reading(not self._is_full())
        if not self._replies:  # else `flush` follows
            self._count_held()

    def _set_reading(self, is_reading: bool) -> None:
        if is_reading != self._is_reading:
            self._is_reading = is_reading
            if is_reading:
                self.transport.resumeProducing()
            else:
                self.transport.pauseProducing()

    def _count_held(self) -> None:
        session, held_bytes = self._session, self._unread_bytes
        if session.is_over and self._phase >= _Phase.CLOSING:
            held_bytes = min(self.held_bytes, held_bytes)
        else:
            held_bytes += self._request_bytes + self._parser.held_bytes + session.queued_bytes
        if held_bytes != self.held_bytes:
            more_bytes, self.held_bytes = held_bytes - self.held_bytes, held_bytes
            self._owner.connections.holds(more_bytes)

    def _close(self) -> None:
        if self._broken is not None and not self._session.is_over:
            self._answer([self._broken])
        self._session.is_over = True
        phase = self._phase
        if phase is _Phase.LOST:
            self._owner.connections.ended(self)
        elif phase is not _Phase.CLOSING:
            self._write()
            self._reach(_Phase.CLOSING)
            self._wait_for_reader()
            self.transport.unregisterProducer()  # otherwise the transport would wait for it
            if phase is _Phase.INPUT_ENDED:
                self.transport.loseConnection()
            else:
                self.transport.resumeProducing()
                self.transport.loseWriteConnection()
