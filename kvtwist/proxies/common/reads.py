"""Sends the gets of all connections in waves.

Each wave costs the nodes a round of heartbeats, whatever its size. Clients of the proxy ask one
by one, so under load a get waits until as many wait as are in flight. Gets of one key in a wave
share a request: it is sent after all were asked for, so each is still linearizable.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import Client, Record

WAIT_SECONDS_MAX: Final = 0.005


class Reads:
    """`Client.get`, for many callers."""

    def __init__(self, reactor: Any, client: Client) -> None:
        self._reactor = reactor
        self._client = client
        self._waiting: dict[bytes, list[Deferred[Record | None]]] = {}
        self._lead = 0  # gets that wait, less those in flight
        self._timer: Any = None
        self._is_due = False

    def get(self, key: bytes) -> Deferred[Record | None]:
        found: Deferred[Record | None] = Deferred()
        self._waiting.setdefault(key, []).append(found)
        self._lead += 1
        if not self._is_due:
            self._plan()
        return found

    def _plan(self) -> None:
        if self._timer is None:
            self._timer = self._reactor.callLater(WAIT_SECONDS_MAX, self._send)
        if self._lead >= 0:
            self._is_due = True
            self._timer.reset(0)

    def _send(self) -> None:
        waiting, self._waiting, self._timer, self._is_due = self._waiting, {}, None, False
        for key, callers in waiting.items():
            self._lead -= 2 * len(callers)
            self._client.get(key).addBoth(self._answer, callers)

    def _answer(
        self, result: Record | Failure | None, callers: list[Deferred[Record | None]]
    ) -> None:
        self._lead += len(callers)
        for each in callers:
            each.callback(result)
        if self._waiting and not self._is_due:
            self._plan()
