"""Calls that must not fail because the same client has many others."""

from __future__ import annotations

from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.client.connections.route import Route
from kvtwist.client.sending.window import Window
from kvtwist.errors import KvtwistError, NoAnswer, Overloaded
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import Unpark
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Connection

PARKED_ANSWER_SECONDS: Final = 15.0
"""The answer to a long poll may be so late: a node that has thousands ends them one by one. Pings
notice a frozen node."""
_PASSING_LIMITS: Final = ("requests_in_flight_max", "request_bytes_in_flight_max")


def is_crowded(error: KvtwistError) -> bool:
    """Whether a connection had too many requests in flight. That ends with the next answers."""
    return isinstance(error, Overloaded) and error.setting in _PASSING_LIMITS


class Place(Deferred[None]):
    """A `kvtwist.client.sending.window.Waiter` that fires when it has its place."""

    def admitted(self, window: Window) -> None:
        self.callback(None)

    def end(self, error: BaseException) -> None:
        self.errback(error)


class QueuedCall(Call):
    """Waits for room in its connection, until its deadline."""

    _route: Route
    _arguments: Values

    def send_on(self, route: Route, arguments: Values) -> None:
        self._route, self._arguments = route, arguments
        route.send(self, arguments)

    def wait_for_room(self) -> bool:
        return True

    def has_room(self) -> None:
        self._route.send(self, self._arguments)


class ParkedCall(Call):
    """A long poll. If it is cancelled or overdue, the node gives its place to the next one."""

    may_be_parked = True
    _connection: Connection | None = None

    def send_on(self, route: Route, arguments: Values) -> None:
        self._connection = route.connection
        route.send(self, arguments)

    def cancelled(self) -> None:
        super().cancelled()
        self._unpark()

    def failed(self, error: KvtwistError) -> None:
        if isinstance(error, NoAnswer):
            self._unpark()
        super().failed(error)

    def _unpark(self) -> None:
        if self._connection is not None and self.tag:
            self._connection.send_one_way(Unpark, {"tag": self.tag})
