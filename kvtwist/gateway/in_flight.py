"""Limits the requests that wait for a gateway's engine.

An engine that lacks CPU time does not lengthen the gateway's reactor iterations, so admission
control needs this second signal. The limit is what the engine has finished in the last second
(Little's law).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

LATENCY_SECONDS: Final = 1.0
REQUESTS_MIN: Final = 128
OUTAGE_SECONDS: Final = 2.0
"""After so long without an answer there is no limit, so that requests report the engine's error."""


class InFlight:
    """Counts the requests at the engine, and its recent answers."""

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._count = 0
        self._answered_at: deque[float] = deque()
        self._progress_at = 0.0

    def add(self, request: Deferred[Any]) -> Deferred[Any]:
        """Count *request* until it fires, and return it."""
        if not self._count:
            self._note_progress()
        self._count += 1
        return request.addBoth(self._ended)

    def is_full(self) -> bool:
        """Whether another request would wait for longer than `LATENCY_SECONDS`."""
        if self._count < REQUESTS_MIN:
            return False
        is_outage = self._seconds() > self._progress_at + OUTAGE_SECONDS
        return self._count >= len(self._answered_at) and not is_outage

    def _ended(self, result: object) -> object:
        self._count -= 1
        if not isinstance(result, Failure):
            self._note_progress()
            self._answered_at.append(self._progress_at)
        return result

    def _note_progress(self) -> None:
        self._progress_at = now = self._seconds()
        while self._answered_at and self._answered_at[0] < now - LATENCY_SECONDS:
            self._answered_at.popleft()
