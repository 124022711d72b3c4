"""The port of a node without a certificate.

**New connections must not starve the established ones.** The node sets up connections for
`SLICE_SECONDS` in each reactor iteration. Further callers wait, which costs little, and those that
give up meanwhile never get a `Connection`. The kernel's backlog could hold them all, but it would
hand out the abandoned ones first, and keep members behind them.

A node stops waiting as soon as its `Hello` arrives.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from zope.interface import implementer

from kvtwist.core.rights import ANY_CALLER
from kvtwist.node.port.secure_port import Accept, places_for
from kvtwist.wire.amp.boxes import COMMAND, BoxReader, FramingError
from kvtwist.wire.commands import Hello
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.rate_limited_log import RateLimitedLog

SLICE_SECONDS: Final = 0.005
"""It is short, because the first requests of a connection cost many times as much as its setup."""
SETUPS_MAX: Final = 16
"""In one slice. A process that shares its core can run at full speed for a whole slice."""
FIFO_SECONDS_MAX: Final = 0.25
"""Once a caller has waited for so long, the latest one goes first. `Hello` times out after 1 s."""
ACCEPTS_MAX: Final = 64
"""While callers wait, an iteration takes only so many more from the kernel's backlog."""
UNREAD_BYTES_MAX: Final = 4096
"""Below this, the node keeps reading from a waiting caller, to notice when it gives up."""

_log = Logger(namespace="kvtwist.node")


class PlainPort(Factory):
    """Gives each caller all rights.

    :param free_connections: counts the connections that the node could still accept.

    :ivar waiting: the callers without a connection, with the times of their arrival.
    :ivar listening_port: Twisted's port, which the owner sets.
    """

    noisy = False
    listening_port: Any

    def __init__(self, reactor: Any, accept: Accept, free_connections: Callable[[], int]) -> None:
        self._reactor = reactor
        self._accept = accept
        self._free_connections = free_connections
        self._rate_limited_log = RateLimitedLog(_log, reactor.seconds)
        self._spent_seconds = 0.0
        self._timer: Any = None
        self.waiting: OrderedDict[_Caller, float] = OrderedDict()

    def buildProtocol(self, addr: object) -> Protocol | None:
        if not self.waiting and self._spent_seconds < SLICE_SECONDS:
            began = self._reactor.seconds()
            connection = self._accept(addr, ANY_CALLER)
            self._charge(began)
            return connection
        if self._free_places() <= 0:
            self._rate_limited_log.warn("connection refused: too many new connections at once")
            self._close_oldest()
        caller = _Caller(self, lambda: self._accept(addr, ANY_CALLER))
        self.waiting[caller] = self._reactor.seconds()
        return caller

    def _charge(self, began: float) -> None:
        if seconds := self._reactor.seconds() - began:
            self._spent_seconds += max(seconds, SLICE_SECONDS / SETUPS_MAX)
            if self._timer is None:
                self._timer = self._reactor.callLater(0, self._next_iteration)

    def _next_iteration(self) -> None:
        self._timer, self._spent_seconds = None, 0.0
        if not self.waiting:
            return
        while self.waiting and self._spent_seconds < SLICE_SECONDS:
            began = self._reactor.seconds()
            is_behind = began - next(iter(self.waiting.values())) > FIFO_SECONDS_MAX
            caller, _ = self.waiting.popitem(last=is_behind)
            try:
                caller.begin()
            except Exception:
                _log.failure("a bug: the setup of a connection failed")
                caller.transport.abortConnection()
            self._charge(began)
        # Twisted raises this number again whenever it is reached.
        self.listening_port.numberAccepts = max(1, min(ACCEPTS_MAX, self._free_places()))

    def _free_places(self) -> int:
        return places_for(self._free_connections()) - len(self.waiting)

    def _close_oldest(self) -> None:
        self.waiting.popitem(last=False)[0].transport.abortConnection()

    def stopFactory(self) -> None:
        """The port is closed."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._spent_seconds = None, 0.0
        while self.waiting:
            self._close_oldest()


@implementer(IHalfCloseableProtocol)
class _Caller(Protocol):
    """Keeps what a waiting caller sends, and later passes everything on to its connection."""

    transport: Any

    def __init__(self, port: PlainPort, accept: Callable[[], Protocol | None]) -> None:
        self._port = port
        self._accept = accept
        self._connection: Any = None
        self._unread = b""
        self._is_read_lost = False

    def begin(self) -> None:
        """Set up the connection."""
        self._connection = connection = self._accept()
        if connection is None:
            self.transport.abortConnection()
            return
        connection.makeConnection(self.transport)
        data, self._unread = self._unread, b""
        if len(data) > UNREAD_BYTES_MAX:
            self.transport.resumeProducing()
        if data:
            connection.dataReceived(data)
        if self._is_read_lost:
            self.readConnectionLost()

    def dataReceived(self, data: bytes) -> None:
        if self._connection is not None:
            self._connection.dataReceived(data)
        elif self in self._port.waiting:
            self._unread += data
            if len(self._unread) > UNREAD_BYTES_MAX:
                self.transport.pauseProducing()
            if _is_from_node(self._unread):
                del self._port.waiting[self]
                self.begin()

    def readConnectionLost(self) -> None:
        self._is_read_lost = True
        if self._connection is not None:
            self._connection.readConnectionLost()

    def writeConnectionLost(self) -> None:
        """Part of `IHalfCloseableProtocol`. A node never closes only its own direction."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._port.waiting.pop(self, None)
        if self._connection is not None:
            self._connection.connectionLost(reason)


def _is_from_node(data: bytes) -> bool:
    """Whether *data* begins with a `Hello` that has a name."""
    try:
        boxes = BoxReader(DEFAULT_LIMITS.boxes).feed(data[:UNREAD_BYTES_MAX])
    except FramingError:
        return False
    return bool(boxes and boxes[0].get(COMMAND) == Hello.commandName and boxes[0].get(b"name"))
