"""The leases after which an engine deletes expired records."""

from __future__ import annotations

from typing import Final

from kvtwist.storage.external import NO_LEASE
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.storage.external.shared_work import SharedWork

LEASE_SECONDS_MAX: Final = 10**9
"""A record that lives longer has no lease: the engine never deletes it by itself."""


class RecordLeases:
    """Records that expire within the same second, or the same 1 % of their lives, share a lease."""

    def __init__(self, engine: GroupedEngine) -> None:
        self._engine = engine
        self._by_end_ms: dict[int, int] = {}
        self._granting = SharedWork[int]()

    async def until(self, expires_at_ms: int, now_ms: int) -> int:
        """A lease that ends soon after this time."""
        left_ms = max(0, expires_at_ms - now_ms)
        if left_ms // 1000 > LEASE_SECONDS_MAX:
            return NO_LEASE
        width_ms = 1 << max(10, left_ms.bit_length() - 8)
        end_ms = ((now_ms + left_ms) // width_ms + 1) * width_ms
        known = self._by_end_ms.get(end_ms)
        return known or await self._granting.run(end_ms, lambda: self._grant(end_ms, now_ms))

    def forget(self) -> None:
        """One has ended early: a clock was wrong, or the database went back in time."""
        self._by_end_ms.clear()

    async def _grant(self, end_ms: int, now_ms: int) -> int:
        lease = await self._engine.lease((end_ms - now_ms) // 1000 + 1, False)
        self._by_end_ms = {end: each for end, each in self._by_end_ms.items() if end > now_ms}
        self._by_end_ms[end_ms] = lease
        return lease
