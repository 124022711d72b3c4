"""Admits the connections of a proxy, and keeps all of them together within its limits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Any, Final, Generic, NamedTuple, TypeVar
from typing import Protocol as Interface

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory, Protocol

from kvtwist.core.status.metrics import Metric, counter, gauge
from kvtwist.errors import HelloRefused
from kvtwist.proxies.common.limits import SharedLimits
from kvtwist.proxies.common.logins import Logins
from kvtwist.proxies.common.security import ServerTls

LOGIN_SECONDS_MAX: Final = 10.0
"""For the TLS handshake, and the password or token."""


class Member(Interface):
    """The protocol of one connection."""

    @property
    def held_bytes(self) -> int: ...

    def advance(self) -> None:
        """Go on with the input that has arrived."""

    def finish(self) -> None:
        """Answer the request that runs, begin no other, and close."""

    def abort(self) -> None:
        """Give up the held bytes now, and close."""


M = TypeVar("M", bound=Member)


class _Unauthenticated(NamedTuple):
    """A connection before its login. *outer* is what TCP talks to."""

    outer: Any
    timeout: Any


class Connections(Factory, Generic[M]):
    """:param refusal: what a client gets if there is no room for it.
    :ivar hosts: of the client of each connection.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        limits: SharedLimits,
        tls: ServerTls | None,
        make: Callable[[], M],
        refusal: bytes,
        warn: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._limits = limits
        self.tls = tls
        self._make = make
        self._refusal = refusal
        self._warn = warn
        self._logins = Logins(reactor)
        self._unauthenticated: dict[M, _Unauthenticated] = {}
        self._all_ended: Deferred[None] | None = None
        self._evicted_total = 0
        self.hosts: dict[M, str] = {}
        self.held_bytes = 0
        self.rejected_total = 0

    def buildProtocol(self, addr: Any) -> Any:
        host, limit = str(getattr(addr, "host", "")), self._limits.connections_max
        if len(self.hosts) >= limit:
            self.rejected_total += 1
            self._warn(f"{host}: over --connections-max={limit}")
            if not self._unauthenticated:
                return _Refusal(self._refusal) if self.tls is None else None
            self._dismiss(next(iter(self._unauthenticated)))  # they must not keep clients out
        connection = self._make()

        def failed(error: HelloRefused | None) -> None:
            if error is not None:
                self._warn(f"{host}: connection refused: {error}")
            self.ended(connection)

        outer = connection if self.tls is None else self.tls.wrap(connection, failed)
        timeout = self._reactor.callLater(LOGIN_SECONDS_MAX, self._dismiss, connection)
        self.hosts[connection] = host
        self._unauthenticated[connection] = _Unauthenticated(outer, timeout)
        return outer

    def _dismiss(self, connection: M) -> None:
        self._unauthenticated[connection].outer.transport.abortConnection()
        self.ended(connection)

    def may_log_in(self, connection: M) -> bool:
        """Ask before checking a secret. If not, `Member.advance` is called later."""
        host = self.hosts.get(connection)
        return host is not None and self._logins.may_try(host, connection.advance)

    def login_failed(self, connection: M, secret: bytes) -> None:
        self._warn(f"{self.hosts[connection]}: login failed")
        self._logins.failed(self.hosts[connection], secret)

    def authenticated(self, connection: M) -> None:
        unauthenticated = self._unauthenticated.pop(connection, None)
        if unauthenticated is not None and unauthenticated.timeout.active():
            unauthenticated.timeout.cancel()

    def ended(self, connection: M) -> None:
        """It is closed, and none of its requests runs."""
        self.authenticated(connection)
        self._logins.withdraw(self.hosts.pop(connection, ""), connection.advance)
        if not self.hosts and self._all_ended is not None:
            self._all_ended.cancel()

    def holds(self, more_bytes: int) -> None:
        """A connection holds more memory, or less. This may abort any, also the caller."""
        self.held_bytes += more_bytes
        limit = self._limits.held_bytes_max
        if more_bytes <= 0 or self.held_bytes <= limit:
            return
        enough = limit - limit // 32  # or each further byte would need another sort
        for largest in sorted(self.hosts, key=attrgetter("held_bytes"), reverse=True):
            if self.held_bytes <= enough or not largest.held_bytes:
                break
            self._evicted_total += 1
            self._warn(
                f"{self.hosts[largest]}: connection closed: it holds {largest.held_bytes:,} "
                f"bytes, and all are over --held-bytes-max={limit}"
            )
            largest.abort()

    async def drain(self, seconds_max: float) -> None:
        """Finish all connections, and wait for their end."""
        for connection in [*self._unauthenticated]:
            self._dismiss(connection)
        if self.hosts:
            ended: Deferred[None] = Deferred(lambda cancelled: cancelled.callback(None))
            self._all_ended = ended
            late = self._reactor.callLater(seconds_max, ended.cancel)
            for connection in [*self.hosts]:
                connection.finish()
            await ended
            if late.active():
                late.cancel()
        self._logins.stop()

    def metrics(self) -> Iterator[Metric]:
        yield gauge("kvtwist_proxy_connections", "Connections of clients.", len(self.hosts))
        yield gauge("kvtwist_proxy_held_bytes", "Requests and unread replies.", self.held_bytes)
        meaning = "Connections refused at --connections-max, or closed to make room for a new one."
        yield counter("kvtwist_proxy_rejected_connections_total", meaning, self.rejected_total)
        meaning = "Connections closed at --held-bytes-max."
        yield counter("kvtwist_proxy_evicted_connections_total", meaning, self._evicted_total)
        meaning = "Wrong passwords or tokens."
        yield counter("kvtwist_proxy_failed_logins_total", meaning, self._logins.failed_total)


class _Refusal(Protocol):
    transport: Any

    def __init__(self, text: bytes) -> None:
        self._text = text

    def connectionMade(self) -> None:
        self.transport.write(self._text)
        self.transport.loseConnection()
