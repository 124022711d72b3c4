"""Lets gateways take turns at a hot key.

Of two rounds that have read the same key, the first to commit wins, and that is nearly always the
smaller one. So one busy client could starve hundreds at another gateway. Therefore, while a key has
*contenders*, a larger round writes a *turn record* for it in ``kvtwist/claim``, and deletes that
with its commit. The other gateways' rounds give way.

A turn record is only advice: safety rests on the conditions of each commit. So it does no harm that
a later turn record replaces it. ::

    turn record = gateway (8 bytes)  end, in Unix ms (8)  CRC-32 of each key (4 each)
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from struct import Struct
from typing import Any, Final
from zlib import crc32

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.errors import EngineUnavailable, KvtwistError, OutcomeUnknown
from kvtwist.gateway.engines import TURN_RECORD, Entry, NewEntry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine, IsLate

TURN_MS: Final = 1000
POLL_SECONDS: Final = 0.01
CONTENDER_SECONDS: Final = 2.0
"""A key has contenders for so long after a sign of them."""
BUSY_ROUNDS: Final = 4
BUSY_SECONDS: Final = 0.5
LOOK_SECONDS: Final = 0.05
"""A blind put never loses, so it would notice no contender. Hence a gateway looks for a turn record
so often while a key is busy: while it has `BUSY_ROUNDS` within `BUSY_SECONDS`."""

_HEAD: Final = Struct(">QQ")


class TurnRecords:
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
        self._busy: set[bytes] = set()
        self._counted_since = self._looked_at = 0.0
        self._contenders_until: dict[bytes, float] = {}

    def note_contenders(self, keys: Sequence[bytes]) -> None:
        self._contenders_until |= dict.fromkeys(keys, self._reactor.seconds() + CONTENDER_SECONDS)

    def has_contenders(self, keys: Sequence[bytes]) -> bool:
        if (now := self._reactor.seconds()) > self._counted_since + BUSY_SECONDS:
            self._counts, self._counted_since = {}, now
            self._contenders_until = {
                k: end for k, end in self._contenders_until.items() if end > now
            }
        return not self._contenders_until.keys().isdisjoint(keys)

    def look_out(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """For a round without contenders, which does not wait for it."""
        for key in keys:
            count = self._counts[key] = self._counts.get(key, 0) + 1
            if count >= BUSY_ROUNDS:
                self._busy.add(key)
        if self._busy and (now := self._reactor.seconds()) >= self._looked_at + LOOK_SECONDS:
            busy, self._busy, self._looked_at = self._busy, set(), now
            Deferred.fromCoroutine(self._look(busy, is_late))

    async def _look(self, keys: Iterable[bytes], is_late: IsLate) -> None:
        with suppress(KvtwistError):
            (entry,) = await self._engine.read([TURN_RECORD], True, is_late)
            self.note_contenders(self._in_others_turn(entry, keys))

    async def give_way(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """Wait for the end of another gateway's turn at one of *keys*, not for the next one."""
        (first,) = (entry,) = await self._engine.read([TURN_RECORD], is_late=is_late)
        while entry == first and self._in_others_turn(entry, keys):
            self.note_contenders(keys)
            await deferLater(self._reactor, POLL_SECONDS)
            (entry,) = await self._engine.read([TURN_RECORD], is_late=is_late)

    def _in_others_turn(self, entry: Entry | None, keys: Iterable[bytes]) -> list[bytes]:
        """Return those *keys* at which, according to *entry*, another gateway has its turn."""
        turn_record = entry.data if entry else b""
        gateway, end_ms = _HEAD.unpack_from(turn_record.ljust(_HEAD.size, b"\0"))
        if gateway == self._me or not 0 < end_ms - self._now_ms() <= 2 * TURN_MS:
            return []  # a clock may be far ahead
        hashes = {turn_record[at : at + 4] for at in range(_HEAD.size, len(turn_record), 4)}
        return [key for key in keys if _hash(key) in hashes]

    async def write(self, keys: Sequence[bytes], is_late: IsLate) -> None:
        """:raises NotDone: when the engine fails."""
        data = _HEAD.pack(self._me, self._now_ms() + TURN_MS) + b"".join(map(_hash, keys))
        try:
            await self._engine.write(Transaction({}, {TURN_RECORD: NewEntry(data)}), is_late, True)
        except OutcomeUnknown as error:  # the clients' own writes have not begun
            raise EngineUnavailable(f"{self._engine.name} confirms no write") from error


def _hash(key: bytes) -> bytes:
    return crc32(key).to_bytes(4)
