"""Ends requests whose time is up, with one timer for all of them.

A reactor timer for each request would cost 3 to 4 us, half as much as everything else that the
client does for it. A timeout need not be exact. So one timer looks for overdue requests every 50
ms, while any are in flight. Their number on each connection is limited, and so is the work of each
look.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Protocol

from twisted.logger import Logger

from kvtwist.wire.clock import Ticker

_log = Logger(namespace="kvtwist.wire")

TICK_SECONDS: Final = 0.05
"""A timeout may come this much too late."""
PAUSE_SECONDS_MIN: Final = 0.25
"""A longer time between two ticks means that this process was blocked or suspended."""
PAUSE_GRACE_SECONDS: Final = 0.5
"""After a pause, overdue requests get at most so much more time. With less, they fail before they
could be sent or their answers read."""


class Expiring(Protocol):
    """An object with deadlines."""

    def expire(self, now: float) -> bool:
        """End everything whose deadline is before *now*. Returns whether deadlines are left."""


class Timeouts:
    """The timer.

    :param elapsed_seconds: the clock for deadlines; by default the reactor's.
    :param forgives_pauses: for a client, whose program may block the reactor. Meanwhile requests
        stay in this process, and answers in its sockets. That is not the fault of a node.

    :ivar grace_until: until then, requests that the last pause made overdue are `put_off`.
    """

    def __init__(
        self,
        reactor: Any,
        elapsed_seconds: Callable[[], float] | None = None,
        forgives_pauses: bool = False,
    ) -> None:
        self._forgives_pauses = forgives_pauses
        self._ticked_at = self._resumed_at = self.grace_until = float("-inf")
        self._pause_seconds = 0.0
        self.seconds: Callable[[], float] = elapsed_seconds or reactor.seconds
        self._watched: dict[Expiring, None] = {}  # an ordered set
        self._ticker = Ticker(reactor, TICK_SECONDS, self._tick)

    def watch(self, expiring: Expiring) -> None:
        """Call `Expiring.expire` regularly until *expiring* has no deadlines left."""
        self._watched[expiring] = None
        if not self._ticker.is_running:
            self._ticked_at = self.seconds()
            self._ticker.start()

    def forget(self, expiring: Expiring) -> None:
        """Stop watching *expiring*. The timer stops when nothing is left to watch."""
        self._watched.pop(expiring, None)
        if not self._watched:
            self._ticker.stop()

    def was_paused_since(self, began: float) -> bool:
        """Whether this process has paused since *began*, when a watched request was sent."""
        now = self.seconds()
        return began < self._resumed_at or now - max(began, self._ticked_at) > PAUSE_SECONDS_MIN

    def put_off(self, deadline: float, timeout_seconds: float) -> float:
        """*deadline*, later by the part of the last pause that its request has waited through."""
        waited_seconds = max(0.0, self._resumed_at - (deadline - timeout_seconds))
        return min(deadline + min(waited_seconds, self._pause_seconds), self.grace_until)

    def _tick(self) -> None:
        now = self.seconds()
        pause_seconds, self._ticked_at = now - self._ticked_at - TICK_SECONDS, now
        if pause_seconds > PAUSE_SECONDS_MIN and self._forgives_pauses:
            self._resumed_at, self._pause_seconds = now, pause_seconds
            self.grace_until = now + PAUSE_GRACE_SECONDS
        for expiring in tuple(self._watched):
            try:
                has_more = expiring.expire(now)
            except Exception:  # the others need their timeouts, too
                _log.failure("a bug: looking for overdue requests failed")
            else:
                if not has_more:
                    self.forget(expiring)
