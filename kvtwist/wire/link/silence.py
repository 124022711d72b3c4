"""Notices within a second or so that a peer sends nothing, long before its link gives it up.

A silence is only a hint: the peer may be busy, or a ping stuck behind a large request.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvtwist.wire.connection.connection import Connection

PROBE_SECONDS: Final = 0.2
"""If an answer is expected and nothing arrives for so long, the peer gets an extra ping."""
ANSWER_SECONDS: Final = 0.5
"""The peer is silent if nothing arrives for so long after a ping, on top of the round trip."""
REPORT_SECONDS: Final = 0.15
"""The interval at which a lasting silence is reported again."""


class Silence:
    """Notices and reports that the peer of one link sends nothing.

    A silence ends with the next byte that arrives, or with the connection.

    :param ping: sends one, and calls `pinged`.
    :param report: called every `REPORT_SECONDS` of a silence. Without it there are no timers.
    """

    def __init__(
        self, reactor: Any, ping: Callable[[], None], report: Callable[[], None] | None
    ) -> None:
        self._reactor = reactor
        self._ping = ping
        self._report = report
        self._connection: Connection | None = None
        self._noted_reads = -1
        self._timers: dict[Callable[[], None], tuple[int, Any]] = {}

    @property
    def is_noted(self) -> bool:
        return self._connection is not None and self._connection.reads == self._noted_reads

    def watch(self, connection: Connection | None) -> None:
        """The link has another connection, or none."""
        self._connection, self._noted_reads = connection, -1
        self.answered()

    def release(self) -> None:
        """End without the reactor."""
        self._connection = None

    def expect_answer(self) -> None:
        """A request with a long timeout was sent, which is usually answered at once."""
        if self._connection is not None and not self._connection.calls_in_flight.is_peer_busy:
            self._unless_heard(PROBE_SECONDS, self._ping)

    def pinged(self, round_trip_seconds: float) -> None:
        self._unless_heard(ANSWER_SECONDS + round_trip_seconds, self._remind)

    def answered(self) -> None:
        """A ping has its answer. An idle process need not wake up to see that."""
        while self._timers:
            self._timers.popitem()[1][1].cancel()

    def note(self) -> None:
        """A request has timed out, and nothing else was answered meanwhile."""
        if self._connection is not None:
            self._noted_reads = self._connection.reads
            self._unless_heard(REPORT_SECONDS, self._remind)

    def _remind(self) -> None:
        self.note()
        assert self._report is not None
        self._report()

    def _unless_heard(self, seconds: float, act: Callable[[], None]) -> None:
        if self._connection is None or self._report is None:
            return
        reads = self._connection.reads
        before, timer = self._timers.get(act, (-1, None))
        if reads != before:
            if timer is not None:
                timer.cancel()
            self._timers[act] = reads, self._reactor.callLater(seconds, self._due, act)

    def _due(self, act: Callable[[], None]) -> None:
        reads, _ = self._timers.pop(act)
        if self._connection is not None and self._connection.reads == reads:
            act()
