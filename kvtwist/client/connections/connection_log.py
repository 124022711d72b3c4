"""Decides when a connection counts as lost, and logs that and its return.

It is lost when an attempt to make it again has failed. So nothing is logged if a node closes an
idle connection, nor for a node that the client has never reached: calls report that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Literal
from weakref import WeakKeyDictionary

from kvtwist.client.connections.route import Route


class ConnectionLog:
    """:param log_change: takes a subject and its news."""

    def __init__(self, log_change: Callable[[str, str], None]) -> None:
        self._log_change = log_change
        self._states: WeakKeyDictionary[Route, Literal["up", "closed", "lost"]] = (
            WeakKeyDictionary()
        )

    def look_at(self, routes: Iterable[Route]) -> None:
        for route in routes:
            before = self._states.get(route)
            if route.connection is not None:
                self._states[route] = "up"
                if before == "lost":
                    self._log_change(_subject(route), "is back")
            elif before == "up":
                self._states[route] = "closed"

    def attempt_failed(self, route: Route) -> None:
        if self._states.get(route) == "closed":
            self._states[route] = "lost"
            self._log_change(_subject(route), f"is lost: {route.problem}")


def _subject(route: Route) -> str:
    where = f"{route.member} at {route.address}" if route.member else route.address
    return f"the connection to {where}"
