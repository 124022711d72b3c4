"""The leases after which an engine deletes expired records."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from kvtwist.concurrency.single_flight import SingleFlight
from kvtwist.storage.external import NO_LEASE
from kvtwist.storage.external.grouping import GroupedEngine

LEASE_SECONDS_MAX: Final = 10**9
"""A record that lives longer has no lease: the engine never deletes it by itself."""
KEYS_PER_LEASE: Final = 1000
"""etcd deletes all keys of a lease in one revision, which each watch must read as a whole."""
LEASES_PER_SLOT: Final = 64
"""When so many are full, they take more keys in turn. A key that is written again counts again, so
without this limit one busy key would make ever more leases."""


@dataclass(slots=True)
class _Slot:
    """The records that expire at about the same time.

    :ivar leases: by their number in the slot.
    """

    key_count: int = 0
    leases: dict[int, int] = field(default_factory=dict)


class RecordLeases:
    """Records that expire within the same second, or the same 1 % of their lives, share leases.
    These end one after another within as much time again, so that watches keep up."""

    def __init__(self, engine: GroupedEngine) -> None:
        self._engine = engine
        self._by_end_ms: dict[int, _Slot] = {}
        self._granting = SingleFlight[int]()

    async def until(self, expires_at_ms: int, now_ms: int) -> int:
        """A lease for one key, which ends soon after this time."""
        left_ms = max(0, expires_at_ms - now_ms)
        if left_ms // 1000 > LEASE_SECONDS_MAX:
            return NO_LEASE
        width_ms = 1 << max(10, left_ms.bit_length() - 8)
        end_ms = ((now_ms + left_ms) // width_ms + 1) * width_ms
        slot = self._slot(end_ms, now_ms)
        number = slot.key_count // KEYS_PER_LEASE % LEASES_PER_SLOT
        slot.key_count += 1
        if number not in slot.leases:
            seconds = (end_ms + number * width_ms // LEASES_PER_SLOT - now_ms) // 1000 + 1
            return await self._granting.run(
                (end_ms, number), lambda: self._grant(slot, number, seconds)
            )
        return slot.leases[number]

    def forget(self) -> None:
        """One has ended early: a clock was wrong, or the database went back in time."""
        self._by_end_ms.clear()

    def _slot(self, end_ms: int, now_ms: int) -> _Slot:
        if end_ms not in self._by_end_ms:
            self._by_end_ms = {end: each for end, each in self._by_end_ms.items() if end > now_ms}
            self._by_end_ms[end_ms] = _Slot()
        return self._by_end_ms[end_ms]

    async def _grant(self, slot: _Slot, number: int, seconds: int) -> int:
        slot.leases[number] = await self._engine.lease(seconds, False)
        return slot.leases[number]
