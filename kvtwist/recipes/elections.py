"""An election is a lock whose value tells the others about the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from math import inf

from twisted.internet.defer import Deferred

from kvtwist.api.operations import Duration, checked_bytes
from kvtwist.kv.kv import KV
from kvtwist.recipes.acquisition import Acquisition
from kvtwist.recipes.arguments import TTL_SECONDS
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.locks import Lock
from kvtwist.recipes.outages import (
    persist,
)


class Leader(HeldLock):
    """The lock of the elected one."""

    def set_value(self, value: bytes | str) -> Deferred[None]:
        """Publish another value. The token stays, and fenced writes in flight go on.

        :raises LockLost: when this client no longer leads.
        """
        return self._renewal.set_value(checked_bytes("value", value))


class Election:
    """`kvtwist.client.Client.election`."""

    def __init__(self, kv: KV, key: bytes | str) -> None:
        self._kv = kv
        self._key = checked_bytes("key", key)

    def lead(
        self,
        value: bytes | str | None = None,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Acquisition[Leader]:
        """Wait to be elected, and lead until the block ends. The arguments are those of a lock."""
        return _Leading(Lock(self._kv, self._key, ttl_seconds, wait_seconds, value, on_lost))

    def leader(self) -> Deferred[bytes | None]:
        """The value of the leader; ``None`` if there is none."""
        return self._kv.get(self._key).addCallback(
            lambda record: None if record is None else record.value
        )

    def observe(self) -> AsyncIterator[bytes | None]:
        """Yield `leader` now, and after each change. It waits during an outage."""
        return _Observer(self._kv, self._key)


class _Leading(Acquisition[Leader]):
    def __init__(self, lock: Lock) -> None:
        super().__init__("lead()")
        self._lock = lock

    async def _take(self) -> Leader:
        return Leader(await self._lock.take())

    async def _give_back(self, held: Leader) -> None:
        await held.give_back()


class _Observer(AsyncIterator[bytes | None]):
    """Unlike a generator, it goes on after a cancelled call."""

    def __init__(self, kv: KV, key: bytes) -> None:
        self._kv = kv
        self._key = key
        self._version: int | None = None

    async def __anext__(self) -> bytes | None:
        return await Deferred.fromCoroutine(self._next())  # no tuple: see `kvtwist.kv.scan`

    async def _next(self) -> bytes | None:
        kv = self._kv
        if self._version is None:
            record = await persist(kv, lambda: kv.get(self._key), inf)
        else:
            record = await kv.wait(self._key, self._version)
        self._version = 0 if record is None else record.version
        return None if record is None else record.value
