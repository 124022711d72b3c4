"""Decides when a link pings its peer, and counts the pings that the peer has not answered.

A node pings its few peers regularly. Thousands of clients would keep a node busy that way, so a
client pings only while nothing arrives, and rarely if it is idle and the node asks for that.
`Link.needs_round_trip` asks for one more.
The interval is in `kvtwist.wire.link.intervals`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvtwist.wire.connection.connection import Connection

BUSY_KEEPALIVE_SECONDS: Final = 3.75
"""An overloaded node gets a ping at the first tick after the client has sent nothing for so long.
Nodes look for idle connections every 5 s, so this satisfies any ``idle_seconds_max``."""
RARE_KEEPALIVE_SECONDS: Final = 7.75
"""`BUSY_KEEPALIVE_SECONDS` for a node that has asked for rare pings. It must stay under 15 s, the
least ``idle_seconds_max`` of a node that asks."""
BUSY_EXTRA_TICKS: Final = 2
"""Calls wait so many more ticks before an overloaded node gets a ping. Such a node answers late, so
with fewer ticks, pings would add to its load."""


class RegularPings:
    """Pings one connection in every interval. At each tick, call `tick` and then `take_ping`."""

    ticks_per_interval = 1

    def __init__(self, connection: Connection, seconds: Callable[[], float]) -> None:
        self._connection = connection
        self._seconds = seconds
        self._reads = connection.reads
        self._ticks = 0
        self._has_heard = False
        self._first_unheard_tick: int | None = None

    @property
    def has_interval_ended(self) -> bool:
        return self._ticks % self.ticks_per_interval == 0

    def tick(self) -> int:
        """Return for how many whole intervals the peer has sent nothing despite a ping."""
        self._ticks += 1
        before, self._reads = self._reads, self._connection.reads
        self._has_heard = self._reads != before
        if self._has_heard:
            self._first_unheard_tick = None
        if self._first_unheard_tick is None:
            return 0
        return (self._ticks - self._first_unheard_tick) // self.ticks_per_interval

    def take_ping(self, needs_answer: bool, is_rare: bool) -> bool:
        """Return whether the link must send a ping now.

        :param needs_answer: whether the link wants to hear from the peer even without a call.
        :param is_rare: whether an idle connection gets only the pings that keep it open.
        """
        if self._first_unheard_tick is not None:
            return (self._ticks - self._first_unheard_tick) % self.ticks_per_interval == 0
        if is_due := self._is_due(needs_answer, is_rare):
            self._first_unheard_tick = self._ticks
        return is_due

    def _is_due(self, needs_answer: bool, is_rare: bool) -> bool:
        return True


class PingsOnDemand(RegularPings):
    """Pings only while nothing arrives, or to keep the connection open.

    With two ticks in an interval, a node that freezes during a call still gets its ping within one
    interval, and no read has to look at the clock.
    """

    ticks_per_interval = 2

    def __init__(self, connection: Connection, seconds: Callable[[], float]) -> None:
        super().__init__(connection, seconds)
        self._sent_at = self._ticked_at = seconds()
        self._waiting_ticks = 0  # in a row, with calls in flight and no read between them

    def take_ping(self, needs_answer: bool, is_rare: bool) -> bool:
        if is_due := super().take_ping(needs_answer, is_rare):
            self._sent_at = self._seconds()
        return is_due

    def _is_due(self, needs_answer: bool, is_rare: bool) -> bool:
        """Return whether a client must ping its node at this tick.

        The method first estimates when the client last sent something, and counts the ticks for
        which calls have waited without a read. Then each of these is a reason to ping:

        1. Nothing has arrived since the last tick, unless pings are rare or the node is busy.
        2. Calls have waited at two ticks in a row, or four at a busy node unless one may be parked.
        3. The client has sent nothing for so long that the node might close the connection as idle.
        4. The link needs an answer, and an interval has ended.
        """
        in_flight, now = self._connection.calls_in_flight, self._seconds()
        calls = in_flight.all()
        # A read alone does not show that the node hears the client: it may be a slow download.
        # But if no call waited at the last tick, the read answers a request that was sent since.
        if self._has_heard and not self._waiting_ticks:
            self._sent_at = max(self._sent_at, self._ticked_at)
        # No clock is read for a send, so its time is derived from the latest call's deadline.
        if calls:
            self._sent_at = max(self._sent_at, calls[-1].deadline - calls[-1].timeout_seconds)
        self._ticked_at = now
        self._waiting_ticks = 0 if not calls else 1 if self._has_heard else self._waiting_ticks + 1
        ticks_max = self.ticks_per_interval
        # A long poll has a long timeout, so only a ping shows soon that its node has frozen.
        if in_flight.is_peer_busy and not any(each.may_be_parked for each in calls):
            ticks_max += BUSY_EXTRA_TICKS
        keepalive_seconds = RARE_KEEPALIVE_SECONDS if is_rare else BUSY_KEEPALIVE_SECONDS
        return (
            # Even without calls, because the next one should not go to a frozen node.
            not (self._has_heard or is_rare or in_flight.is_peer_busy)
            or self._waiting_ticks >= ticks_max
            or now - self._sent_at >= keepalive_seconds
            or (needs_answer and self.has_interval_ended)
        )
