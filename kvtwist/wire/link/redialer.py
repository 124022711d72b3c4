"""Keeps one connection open: it dials again after each failed attempt and each lost connection.

Twisted's ``ClientService`` does that too. But it reports no failed attempt, cannot be stopped from
a callback, and takes a twentieth of a short program's time to import.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IStreamClientEndpoint
from twisted.internet.protocol import Factory
from twisted.python.failure import Failure

from kvtwist.runtime.waiting import Waiters
from kvtwist.wire.connection.connection import Connection


class Redialer(Factory):
    """Between `start` and `stop` it is dialing, connected, or waiting to dial again.

    :param delay_seconds: returns how long to wait before the next attempt.
    :param failed: hears why an attempt has failed. It may call `stop`.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        endpoint: IStreamClientEndpoint,
        make_connection: Callable[[], Connection],
        delay_seconds: Callable[[], float],
        failed: Callable[[Failure], None],
    ) -> None:
        self._reactor = reactor
        self._endpoint = endpoint
        self._make_connection = make_connection
        self._delay_seconds = delay_seconds
        self._failed = failed
        self._is_running = False
        self._attempt: Deferred[Any] | None = None
        self._connection: Connection | None = None
        self._retry: IDelayedCall | None = None
        self._stopping: Waiters[None] = Waiters()

    def start(self) -> None:
        self._is_running = True
        self._dial()

    def stop(self) -> Deferred[None]:
        """Fires when the attempt or the connection has ended."""
        was_running, self._is_running = self._is_running, False
        if not was_running:
            return succeed(None)
        stopped = self._stopping.wait()
        if self._retry is not None:
            self._retry.cancel()
            self._ended()
        elif self._connection is not None:
            self._connection.transport.loseConnection()
        elif self._attempt is not None:
            self._attempt.cancel()
        return stopped

    def buildProtocol(self, addr: object) -> Connection:
        return self._make_connection()

    def _dial(self) -> None:
        self._retry = None
        self._attempt = self._endpoint.connect(self)
        self._attempt.addCallbacks(self._connected, self._not_connected)

    def _connected(self, connection: Connection) -> None:
        self._attempt, self._connection = None, connection
        connection.when_lost(lambda _: self._ended())
        if not self._is_running:
            connection.transport.loseConnection()

    def _not_connected(self, failure: Failure) -> None:
        self._attempt = None
        try:
            self._failed(failure)
        finally:
            self._ended()

    def _ended(self) -> None:
        self._connection = self._retry = None
        if self._is_running:
            self._retry = self._reactor.callLater(self._delay_seconds(), self._dial)
        else:
            self._stopping.wake(None)
