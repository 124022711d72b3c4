"""Load shedding: how many writes may wait in a leader's log.

A write that times out there has an unknown outcome, and still costs all its work. One that is
refused is not done. So a queue that does not drain is limited to what the group has recently
applied in `QUEUE_TICKS` (Little's law). A slow disk or link with a lower latency than that limits
no rate, because the limit grows with each round.
"""

from __future__ import annotations

from collections import deque
from typing import Final

BURST_TICKS: Final = 5
"""There is no limit until a write has waited for so long."""
QUEUE_TICKS: Final = 40
"""The queue may hold the writes of so many ticks. With fewer ticks, the limit throttles slow disks
and links, whose commits take about that long."""
WRITES_MIN = 64
"""So many writes may always wait."""
_NO_LIMIT: Final = 1 << 29


class Backlog:
    """:ivar writes_max: with so many waiting, the leader refuses others."""

    def __init__(self) -> None:
        self._last: deque[int] = deque(maxlen=BURST_TICKS + 1)
        self._applied: deque[int] = deque(maxlen=QUEUE_TICKS + 1)
        self.writes_max = _NO_LIMIT

    def tick(self, applied_index: int, last_index: int) -> None:
        self.writes_max = _NO_LIMIT
        if applied_index == last_index:
            self._last.clear()
            self._applied.clear()
            return
        self._last.append(last_index)
        self._applied.append(applied_index)
        if len(self._last) > BURST_TICKS and applied_index < self._last[0]:
            recent = (applied_index - self._applied[0]) * QUEUE_TICKS // (len(self._applied) - 1)
            self.writes_max = max(WRITES_MIN, recent)
