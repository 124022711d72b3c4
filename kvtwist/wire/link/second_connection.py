"""A second connection to the peer of a link, for when the first is silent or full.

* A NAT or firewall that has forgotten a connection drops its packets, while new connections work. A
  frozen peer answers on neither.
* On a slow link, the renewal of a lock would wait behind all large values.

Its `Hello` has no name, so it changes nothing in the peer. It is never opened again by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IStreamClientEndpoint
from twisted.internet.task import deferLater

from kvtwist.wire.commands import Hello
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.net.endpoint import Dialer, OneProtocol

HELLO_SECONDS: Final = 3.0
"""The timeout of the second connection's `Hello`. With less, the handshake fails on the congested
links that need the connection."""
SILENT_SECONDS: Final = 1.0
"""The second connection gets no pings, and counts as dead if a request meets so much more silence
than its `Hello`."""
GRACE_SECONDS: Final = 0.2
"""The first connection gets so much more time to answer, because a peer that resumes may answer the
new connection first."""


class SecondConnection:
    """Connects at once.

    :param check: raises if the peer may not be at the other end.
    :param is_test: whether to close *first* if that stays silent while this one works.
    """

    def __init__(
        self,
        reactor: Any,
        timeouts: Timeouts,
        make_endpoint: Callable[[Dialer], IStreamClientEndpoint],
        check: Callable[[Connection, Handshake], None],
        first: Connection,
        is_test: bool,
    ) -> None:
        self.dialer = Dialer(reactor)
        self.is_test = is_test
        self._reactor = reactor
        self._seconds = timeouts.seconds
        self._check = check
        self._own = Connection(timeouts)
        self._reads_at_use, self._answer_due = -1, 0.0
        self._opening = Deferred.fromCoroutine(self._open(make_endpoint(self.dialer), first))
        self._opening.addErrback(lambda _: self._own.abort())  # the link goes on as without it

    def for_request(self) -> Connection | None:
        """Return the connection, if it works and leads to the same node, and expect an answer."""
        if not self._is_usable():
            return None
        if self._own.reads != self._reads_at_use:
            seconds = SILENT_SECONDS + self._own.calls_in_flight.round_trip_seconds
            self._reads_at_use, self._answer_due = self._own.reads, self._seconds() + seconds
        return self._own

    def _is_usable(self) -> bool:
        is_silent = self._own.reads == self._reads_at_use and self._seconds() > self._answer_due
        return bool(self._own.connected) and self._own.handshake is not None and not is_silent

    @property
    def has_failed(self) -> bool:
        return self._opening.called and not self._is_usable()

    def close(self) -> None:
        self._opening.cancel()
        self._own.abort()

    async def _open(self, there: IStreamClientEndpoint, first: Connection) -> None:
        own, reads, known = self._own, first.reads, first.handshake
        await there.connect(OneProtocol(own))
        began = self._seconds()
        answer = await own.call(Hello, Handshake().arguments(), HELLO_SECONDS)
        theirs = Handshake.from_arguments(answer)
        self._check(own, theirs)
        if known is None or (known.name, known.identity) != (theirs.name, theirs.identity):
            own.abort()  # a load balancer has chosen another node
        elif not self.is_test:
            own.handshake = theirs
            own.calls_in_flight.round_trip_seconds = self._seconds() - began
        else:
            await deferLater(self._reactor, GRACE_SECONDS + self._seconds() - began)
            own.abort()
            if first.reads == reads:
                first.disconnect("it answers only on a new connection")
