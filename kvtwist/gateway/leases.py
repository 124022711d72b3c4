"""The leases after which an engine deletes expired records.

A key that is written again leaves its old lease, and a gateway does not know which one that was. So
it counts writes, and bounds the number of leases. Where a write costs as much as its lease has keys
(etcd with a restricted user), it bounds the keys instead, and asks which leases have room again.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from kvtwist.gateway.engines import NO_LEASE, CountLeased
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.runtime.waiting import SingleFlight

LEASE_SECONDS_MAX: Final = 10**9
"""A record that lives longer has no lease: the engine never deletes it by itself."""
KEYS_PER_LEASE: Final = 1000
"""etcd deletes all keys of a lease in one revision, which each watch must read as a whole."""
LEASES_PER_SLOT: Final = 64
"""When so many are full, they take more keys in turn. A key that is written again counts again, so
without this limit one busy key would make ever more leases."""
RESTRICTED_KEYS_PER_LEASE: Final = 256
IN_FLIGHT_MS: Final = 2000
"""For so long after its last use, a lease is not counted: writes may still be on their way."""


@dataclass(slots=True)
class _Slot:
    """The records that expire at about the same time.

    :ivar leases: by their number in the slot.
    :ivar current: where keys are bounded, the lease that takes *room* more of them.
    :ivar used: the other leases there, each with the time of its last use.
    """

    end_ms: int
    width_ms: int
    key_count: int = 0
    leases: dict[int, int] = field(default_factory=dict)
    current: int = NO_LEASE
    room: int = 0
    used: deque[tuple[int, int]] = field(default_factory=deque)


class RecordLeases:
    """Records that expire within the same second, or the same 1 % of their lives, share leases.
    These end one after another within as much time again, so that watches keep up.

    :param count_leased: with it, a lease gets at most `RESTRICTED_KEYS_PER_LEASE` keys.
    """

    def __init__(self, engine: GroupedEngine, count_leased: CountLeased | None = None) -> None:
        self._count_leased = count_leased
        self._engine = engine
        self._by_end_ms: dict[int, _Slot] = {}
        self._granting = SingleFlight[int]()
        self._replacing = SingleFlight[None]()

    async def until(self, expires_at_ms: int, now_ms: int) -> int:
        """A lease for one key, which ends soon after this time."""
        left_ms = max(0, expires_at_ms - now_ms)
        if left_ms // 1000 > LEASE_SECONDS_MAX:
            return NO_LEASE
        width_ms = 1 << max(10, left_ms.bit_length() - 8)
        end_ms = ((now_ms + left_ms) // width_ms + 1) * width_ms
        slot = self._slot(end_ms, width_ms, now_ms)
        if self._count_leased:
            return await self._with_room(slot, now_ms, self._count_leased)
        number = slot.key_count // KEYS_PER_LEASE % LEASES_PER_SLOT
        slot.key_count += 1
        if number not in slot.leases:
            return await self._granting.run(
                (end_ms, number), lambda: self._grant(slot, number, now_ms)
            )
        return slot.leases[number]

    def forget(self) -> None:
        """One has ended early: a clock was wrong, or the database went back in time."""
        self._by_end_ms.clear()

    def _slot(self, end_ms: int, width_ms: int, now_ms: int) -> _Slot:
        if end_ms not in self._by_end_ms:
            self._by_end_ms = {end: each for end, each in self._by_end_ms.items() if end > now_ms}
            self._by_end_ms[end_ms] = _Slot(end_ms, width_ms)
        return self._by_end_ms[end_ms]

    async def _with_room(self, slot: _Slot, now_ms: int, count: CountLeased) -> int:
        while not slot.room:
            await self._replacing.run(slot.end_ms, lambda: self._replace(slot, now_ms, count))
        slot.room -= 1
        if not slot.room:
            slot.used.append((slot.current, now_ms))
        return slot.current

    async def _replace(self, slot: _Slot, now_ms: int, count: CountLeased) -> None:
        """Make a half-empty lease the current one, or else a new lease.

        It counts the keys of the two oldest leases, and moves only the first to the end of the
        queue. New and full leases thus alternate, and busy keys at most double their number.
        """
        for is_first in (True, False):
            if not slot.used or now_ms - slot.used[0][1] < IN_FLIGHT_MS:
                break
            room = RESTRICTED_KEYS_PER_LEASE - await count(slot.used[0][0])
            if room >= RESTRICTED_KEYS_PER_LEASE // 2:
                slot.current, slot.room = slot.used.popleft()[0], room
                return
            if is_first:
                slot.used.rotate(-1)
        slot.current = await self._grant(slot, len(slot.used) % LEASES_PER_SLOT, now_ms)
        slot.room = RESTRICTED_KEYS_PER_LEASE

    async def _grant(self, slot: _Slot, number: int, now_ms: int) -> int:
        seconds = (slot.end_ms + number * slot.width_ms // LEASES_PER_SLOT - now_ms) // 1000 + 1
        slot.leases[number] = await self._engine.lease(seconds, False)
        return slot.leases[number]
