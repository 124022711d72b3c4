"""An election is a lock whose value tells the others about the leader."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from math import inf

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Duration, checked_bytes
from kvtwist.client.recipes.acquisition import Acquisition
from kvtwist.client.recipes.arguments import TTL_SECONDS
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.locks import Lock
from kvtwist.client.recipes.outages import (
    persist,
)


class Leader(HeldLock):
    """The `HeldLock` of an elected leader, which can also publish a new value."""

    def set_value(self, value: bytes | str) -> Deferred[None]:
        """Publish another `value`. The fencing token stays, and fenced writes in flight go on.

        If the write gets no answer, the client retries until it succeeds or the leadership is lost.

        :raises LockLost: if this client no longer leads.
        """
        return self._renewal.set_value(checked_bytes("value", value))


class Election:
    """An election of one leader among many processes. `Client.election` returns it."""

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
        """Return a context manager that waits to be elected, and leads until its block ends.

        The block gets a `Leader`, which the client renews, and which can fence writes as ``held=``.

        :param value: what `leader` and `observe` report. By default it names this host and process.
        :param ttl_seconds: how long the leadership outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once.
        :param on_lost: called without arguments if the leadership is lost. It runs on a new thread
            in the blocking client, and on the event loop in the others.
        :raises LockTaken: if another process leads for all of `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the leadership was lost.
        """
        return _Leading(Lock(self._kv, self._key, ttl_seconds, wait_seconds, value, on_lost))

    def leader(self) -> Deferred[bytes | None]:
        """Return the present leader's value, or ``None`` if there is no leader.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._kv.get(self._key).addCallback(
            lambda record: None if record is None else record.value
        )

    def observe(self) -> AsyncIterator[bytes | None]:
        """Yield the present leader's value or ``None``, and then each new one.

        It waits out outages.
        """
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
        return await Deferred.fromCoroutine(self._next())  # no tuple: see `kvtwist.client.kv.scan`

    async def _next(self) -> bytes | None:
        kv = self._kv
        if self._version is None:
            record = await persist(kv, lambda: kv.get(self._key), inf)
        else:
            record = await kv.wait(self._key, self._version)
        self._version = 0 if record is None else record.version
        return None if record is None else record.value
