"""More time for late pulses while a huge value is being replicated. Sans-I/O.

A node copies, checksums and stores a value in steps that its reactor cannot interrupt. If it is
short of CPU, one step can outlast an election timeout. The elections would hit all its partitions,
and make clients send their values again.

So a node that handles such a value says in its pulses that it is *busy*. While any node is, a
member whose pulse is late is *excused*: it counts as heard, for a limited time. That only delays
elections and check-quorum, on which no read or write relies.
"""

from __future__ import annotations

from typing import Final

BUSY_TICKS: Final = 60
"""The value is written again when the state is saved."""
LATE_TICKS: Final = 5
EXCUSED_TICKS_MAX: Final = 20
"""Since its last pulse. So much later a frozen or cut off member is noticed."""


class Grace:
    """All times are numbers of this node's ticks."""

    def __init__(self) -> None:
        self._busy_until = self._lasts_until = 0

    def note_value(self, tick: int) -> None:
        self._busy_until = self._lasts_until = tick + BUSY_TICKS

    def note_busy_member(self, tick: int) -> None:
        self._lasts_until = max(self._lasts_until, tick + EXCUSED_TICKS_MAX)

    def is_busy(self, tick: int) -> bool:
        return tick < self._busy_until

    def excuses(self, tick: int, pulse_tick: int) -> bool:
        return tick <= self._lasts_until and LATE_TICKS <= tick - pulse_tick <= EXCUSED_TICKS_MAX
