"""More time for late node heartbeats during an overload, or while a huge value is replicated.
Sans-I/O.

A node copies, checksums and stores a value in steps that its reactor cannot interrupt. If it is
short of CPU, one step can outlast an election timeout. The elections would hit all its partitions,
and make clients send their values again. The first reactor iterations of an overload are as long.

So such a node says in its node heartbeats that it is *busy*. While any node is, a member whose node
heartbeat is late is *excused*: it counts as heard, for a limited time. That only delays elections
and check-quorum, on which no read or write relies.
"""

from __future__ import annotations

from typing import Final

from kvtwist.node.ticks import TICK_SECONDS

BUSY_TICKS: Final = 60
"""A node counts as busy for so long after an overload or a huge value. With less, the grace could
end before the value is written again, when the state is saved."""
LATE_TICKS: Final = 5
"""A node heartbeat is late after so many ticks; one is due every four. With more ticks, an election
timeout could pass before the first excuse."""
EXCUSED_TICKS_MAX: Final = 20
"""A member is excused for at most so long after its last node heartbeat."""


class Grace:
    """All times are in ticks.

    :ivar now: also counts a few missed ticks, or an overloaded node would excuse for many seconds.
    """

    def __init__(self) -> None:
        self.now = self._busy_until = self._lasts_until = 0
        self._ticked_at = float("inf")

    def tick(self, seconds: float) -> None:
        ticks, self._ticked_at = (seconds - self._ticked_at) / TICK_SECONDS, seconds
        self.now += round(max(1, min(LATE_TICKS, ticks)))

    def note_busy(self) -> None:
        self._busy_until = self._lasts_until = self.now + BUSY_TICKS

    def note_busy_member(self) -> None:
        self._lasts_until = max(self._lasts_until, self.now + EXCUSED_TICKS_MAX)

    @property
    def is_busy(self) -> bool:
        return self.now < self._busy_until

    def excuses(self, node_heartbeat_tick: int) -> bool:
        late_ticks = self.now - node_heartbeat_tick
        return self.now <= self._lasts_until and LATE_TICKS <= late_ticks <= EXCUSED_TICKS_MAX
