"""Decides which new writes may use a retry session, and how long a session lives.

Copies of a process, as from a memory snapshot, have the same sessions and the same process id. If
two used one seq, the second would get the first one's answer. Three rules prevent that:

1. A write is first sent over a connection that is older than its session. Only one copy can use
   such a connection. A renewal may take a second connection while that one receives data.
2. No write begins in a session from before a freeze. A copy may not know yet that its sockets are
   dead, and the retry of a write into a dead socket would escape rule 1.
3. A session skips a random number of seqs whenever no write is unanswered. That covers a copy whose
   clock hides the freeze: the partition applies its retry, or refuses it as below the mark.

A write also needs a session that outlives its retries. No command closes a session, and a full
partition evicts those of other clients. So sessions that are replaced often get a short idle time.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Final

from kvtwist.client.connections.links import Links
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.wire.connection.connection import Connection

IDLE_SECONDS_MIN: Final = 10.0
"""The shortest idle time of a session. With more, a client that reconnects often fills the
partition with unused sessions."""
USABLE_PART: Final = 0.9
"""The client relies on this part of the idle time, because a leader's clock may run faster. With a
larger part, a session can expire before a retry, whose outcome stays unknown."""
SKIP_CHOICES: Final = 1 << 32
"""The number of different skips (rule 3). With fewer, two copies of a process more often draw the
same seq. With more, a session reaches `SEQ_MAX` and is replaced sooner."""


class SessionScopes:
    """The state that one client's successive sessions in one partition share.

    :param random: must differ between copies of the process.
    """

    def __init__(self, links: Links, random: Callable[[], float], idle_seconds_max: float) -> None:
        self.links = links
        self.random = random
        self.idle_seconds_max = idle_seconds_max
        self._interrupted_at = (-inf, -inf)

    def note_interruption(self, now: float) -> None:
        """Note that a reconnection or a freeze has ended the use of a session."""
        self._interrupted_at = (self._interrupted_at[1], now)

    def idle_seconds(self, now: float, deadline: float) -> float:
        """Return the idle time of the next session, which a write with this *deadline* opens.

        It is the time since the last interruption but one, so a single failover changes nothing.
        """
        # Twice the write's time lets the session outlive its retries, and admit later writes with
        # the same timeout. More would keep unused sessions for longer.
        wanted = max(now - self._interrupted_at[0], 2 * (deadline - now), IDLE_SECONDS_MIN)
        return min(wanted, self.idle_seconds_max)


class SessionScope:
    """The connections and the time within which new writes may use a session that opens now."""

    def __init__(self, scopes: SessionScopes, idle_seconds: float, now: float) -> None:
        self._scopes = scopes
        self._connections = {each.connection for each in scopes.links.connected_links()}
        self._freezes = scopes.links.freezes
        self._freeze_count = self._freezes.count()
        self._usable_seconds = USABLE_PART * idle_seconds
        self._used_at = now

    def admit(self, connection: Connection | None, now: float, deadline: float) -> bool:
        """Return whether a write may be sent for the first time, and note the use if so."""
        if connection not in self._connections or self._freezes.count() != self._freeze_count:
            self._scopes.note_interruption(now)
            return False
        end = self._used_at + self._usable_seconds
        # No session outlives an endless deadline, so half of the longest idle time must do. A
        # larger part would replace sessions more often, and a smaller part would cover shorter
        # outages.
        if end < deadline and end < now + self._scopes.idle_seconds_max / 2:
            return False
        self._used_at = now
        return True

    def skipped_seqs(self) -> int:
        """Draw the number of seqs to skip. Gateways count writes by the low bits, which stay."""
        return ANSWERS_MAX * int(self._scopes.random() * SKIP_CHOICES)
