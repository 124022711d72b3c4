"""Limits the bytes of the requests that a node begins, to what it can replicate. It is pure.

Twisted moves about `ITERATION_BYTES` through a connection in one reactor iteration. Each client has
a connection, but a follower has only one for the writes of them all. So large values from many
clients would pile up in the log, although the iterations stay short.
"""

from __future__ import annotations

from typing import Final

ITERATION_BYTES: Final = 60 << 10
"""The bytes by which the bucket drains in each iteration. With more than a connection moves, values
pile up in the log."""
BURST_BYTES: Final = 8 * ITERATION_BYTES
"""The size of the bucket. A larger bucket puts more bytes ahead of each small write in the log."""
COUNTED_BYTES_MAX: Final = 4 * BURST_BYTES
"""A larger value delays other requests no longer than one of this size."""
UNLIMITED_CALLERS_MAX: Final = 4
"""The congestion windows of so few clients are limit enough."""


class ByteBudget:
    """A leaky bucket.

    :ivar ahead_bytes: have begun, and are probably not replicated yet.
    :ivar is_spent: whether further requests must wait.
    """

    def __init__(self) -> None:
        self.ahead_bytes = 0
        self.is_spent = False
        self._limit = BURST_BYTES
        self._callers: set[int] = set()

    def add(self, caller: object, size: int) -> None:
        self.ahead_bytes += size
        if len(self._callers) <= UNLIMITED_CALLERS_MAX:
            self._callers.add(hash(caller))  # which keeps no lost connection alive
        else:
            self.is_spent = self.ahead_bytes >= self._limit

    def next_iteration(self, is_refusing: bool) -> None:
        self.ahead_bytes = min(COUNTED_BYTES_MAX, max(0, self.ahead_bytes - ITERATION_BYTES))
        # While requests are refused, a smaller bucket shortens the log, so that the admitted writes
        # commit in time. A larger divisor would make smaller batches.
        self._limit = BURST_BYTES // 4 if is_refusing else BURST_BYTES
        self.is_spent = self.is_spent and self.ahead_bytes >= self._limit
        if not self.ahead_bytes:
            self._callers.clear()
