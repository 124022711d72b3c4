"""Counts the keys for ``INFO``.

Clients send ``INFO`` on connecting, and monitors all the time. So they share one count, which is
kept the longer the more keys it has read, and which never fails or holds up a reply for long.
"""

from __future__ import annotations

import math
from collections import defaultdict
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred

from kvtwist.client import Client
from kvtwist.errors import KvtwistError
from kvtwist.proxies.redis.commands.arguments import Databases
from kvtwist.runtime.waiting import Waiters

KEYS_MAX: Final = 100_000
KEYS_PER_SECOND: Final = 1000
WAIT_SECONDS_MAX: Final = 0.25


@dataclass(slots=True)
class _Tally:
    keys: int = 0
    expires: int = 0
    ttl_seconds: float = 0.0

    def __str__(self) -> str:
        average_ms = int(1000 * self.ttl_seconds / max(self.expires, 1))
        return f"keys={self.keys},expires={self.expires},avg_ttl={average_ms}"


class Census:
    """:ivar lines: of the section ``Keyspace``.
    :ivar extent: how many of the keys they cover: ``all``, ``some`` or ``none``.
    """

    def __init__(self, reactor: Any, client: Client, databases: Databases) -> None:
        self._reactor = reactor
        self._client = client
        self._databases = databases
        self._next_at = -math.inf
        self._waiting: Waiters[None] | None = None
        self.lines: dict[str, str] = {}
        self.extent = "none"

    async def refresh(self) -> None:
        if self._reactor.seconds() >= self._next_at:
            self._next_at, self._waiting = math.inf, Waiters()
            Deferred.fromCoroutine(self._count())
        if self._waiting is not None:
            await self._waiting.wait()

    async def _count(self) -> None:
        late = self._reactor.callLater(WAIT_SECONDS_MAX, self._release)
        databases, seen = self._databases, 0
        numbers = {databases.prefix_of(number): number for number in range(databases.total)}
        tallies: defaultdict[int, _Tally] = defaultdict(_Tally)
        try:
            scan = self._client.scan(databases.prefix, keys_only=True, limit=KEYS_MAX)
            async with aclosing(scan) as items:
                async for key, _, _, ttl_seconds in items:
                    seen += 1
                    number = numbers.get(key[: key.find(b":", len(databases.prefix)) + 1])
                    if number is not None:
                        tally = tallies[number]
                        tally.keys += 1
                        tally.expires += ttl_seconds is not None
                        tally.ttl_seconds += ttl_seconds or 0
            self.lines = {f"db{number}": str(tallies[number]) for number in sorted(tallies)}
            self.extent = "all" if seen < KEYS_MAX else "some"
        except KvtwistError:
            self.lines, self.extent = {}, "none"
        finally:
            self._next_at = self._reactor.seconds() + 1 + seen / KEYS_PER_SECOND
            if late.active():
                late.cancel()
                self._release()

    def _release(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting:
            waiting.wake(None)
