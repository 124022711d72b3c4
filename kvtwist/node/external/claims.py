"""Lets gateways take turns at a hot key.

Of two rounds that have read the same key, the first to commit wins, and that is nearly always the
smaller one. So one busy client could starve hundreds at another gateway. Therefore, while a key has
*rivals*, a larger round *claims* it in ``kvtwist/claim``, and deletes the claim with its commit.
The other gateways' rounds give way.

A claim is only advice: safety rests on the conditions of each commit. So it does no harm that a
later claim replaces it, or that gateways of 0.3.0 ignore it. ::

    claim = gateway (8 bytes)  end, in Unix ms (8)  CRC-32 of each key (4 each)
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Any, Final
from zlib import crc32

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.errors import EngineUnavailable, KvtwistError, OutcomeUnknown
from kvtwist.storage.external import CLAIM, NewEntry, Transaction
from kvtwist.storage.external.grouping import GroupedEngine, IsLate

CLAIM_MS: Final = 1000
POLL_SECONDS: Final = 0.01
RIVAL_SECONDS: Final = 2.0
"""A key has rivals for so long after a sign of them."""
LOOK_EVERY: Final = 4
BUSY_SECONDS: Final = 0.5
"""A blind put never loses, so it would notice no rival. Hence each `LOOK_EVERY`-th round of a
key within this time looks for a claim."""

_HEAD: Final = Struct(">QQ")


class Claims:
    """:param now_ms: the wall clock.
    :param draw: from 0 to 1, and another at each gateway.
    """

    def __init__(
        self, reactor: Any, engine: GroupedEngine, now_ms: Callable[[], int], draw: float
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self._now_ms = now_ms
        self._me = int(draw * 2**53)
        self._counts: dict[bytes, int] = {}
        self._counted_since = 0.0
        self._rivals_until: dict[bytes, float] = {}

    def note_rivals(self, keys: Sequence[bytes]) -> None:
        self._rivals_until |= dict.fromkeys(keys, self._reactor.seconds() + RIVAL_SECONDS)

    def has_rivals(self, keys: Sequence[bytes]) -> bool:
        if (now := self._reactor.seconds()) > self._counted_since + BUSY_SECONDS:
            self._counts, self._counted_since = {}, now
            self._rivals_until = {k: end for k, end in self._rivals_until.items() if end > now}
        return any(key in self._rivals_until for key in keys)

    def look_out(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """For a round without rivals, which does not wait for it."""
        is_time = False
        for key in keys:
            count = self._counts[key] = self._counts.get(key, 0) + 1
            is_time |= count % LOOK_EVERY == 0
        if is_time:
            Deferred.fromCoroutine(self._look(keys, is_late))

    async def _look(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        with suppress(KvtwistError):
            (entry,) = await self._engine.read([CLAIM], True, is_late)
            if entry is not None and self._concerns(entry.data, keys):
                self.note_rivals(keys)

    async def give_way(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """Wait for the end of another gateway's claim to one of *keys*, not for the next one."""
        (first,) = (entry,) = await self._engine.read([CLAIM], is_late=is_late)
        while entry is not None and entry == first and self._concerns(entry.data, keys):
            self.note_rivals(keys)
            await deferLater(self._reactor, POLL_SECONDS)
            (entry,) = await self._engine.read([CLAIM], is_late=is_late)

    def _concerns(self, claim: bytes, keys: Sequence[bytes]) -> bool:
        gateway, end_ms = _HEAD.unpack_from(claim.ljust(_HEAD.size, b"\0"))
        claimed = {claim[at : at + 4] for at in range(_HEAD.size, len(claim), 4)}
        is_valid = 0 < end_ms - self._now_ms() <= 2 * CLAIM_MS  # a clock may be far ahead
        return gateway != self._me and is_valid and not claimed.isdisjoint(map(_hash, keys))

    async def claim(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """:raises NotDone: when the engine fails."""
        data = _HEAD.pack(self._me, self._now_ms() + CLAIM_MS) + b"".join(map(_hash, keys))
        try:
            await self._engine.write(Transaction({}, {CLAIM: NewEntry(data)}), is_late, True)
        except OutcomeUnknown as error:  # the clients' own writes have not begun
            raise EngineUnavailable(f"{self._engine.name} confirms no write") from error


def _hash(key: bytes) -> bytes:
    return crc32(key).to_bytes(4)
