"""`kvtwist.client.recipes` for asyncio.

A block whose lock is lost is cancelled at its next ``await``, as by ``asyncio.timeout``, and then
raises `LockLost`. With ``cancel=False`` it goes on.

An election makes its Twisted object for each call. So it can be a global that is made
before the event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from kvtwist import client as twisted_client
from kvtwist.aio.blocks import decorating
from kvtwist.aio.calls import awaited, wrapped
from kvtwist.client import Acquisition, Duration, HeldLock
from kvtwist.client.log import StandardLog
from kvtwist.client.recipes.acquisition import checked_callback, used_twice
from kvtwist.client.recipes.arguments import TTL_SECONDS
from kvtwist.errors import LockLost

_Held = TypeVar("_Held")
_Wrapped = TypeVar("_Wrapped")


class _Block(AbstractAsyncContextManager[_Wrapped]):
    def __init__(
        self, block: AbstractAsyncContextManager[_Wrapped], acquisition: Acquisition[Any]
    ) -> None:
        self._block = block
        self._acquisition = acquisition

    async def __aenter__(self) -> _Wrapped:
        if self._acquisition._is_used:
            raise used_twice(self._acquisition)
        return await self._block.__aenter__()

    async def __aexit__(self, *error: Any) -> bool | None:
        return await self._block.__aexit__(*error)


class Loss:
    """The ``on_lost`` of a Twisted object: calls the program's, and cancels the block."""

    def __init__(self, on_lost: Callable[[], object] | None, cancel: bool) -> None:
        self._on_lost = checked_callback(on_lost, StandardLog())
        self._cancel = cancel
        self._has_happened = False
        self._limit: asyncio.Timeout | None = None

    def __call__(self) -> None:
        self._has_happened = True
        self._on_lost()
        self._arm(self._limit)

    def ends(self, acquisition: Acquisition[_Held]) -> AbstractAsyncContextManager[_Held]:
        return self.ends_as(acquisition, lambda held: held)

    def ends_as(
        self, acquisition: Acquisition[_Held], wrap: Callable[[_Held], _Wrapped]
    ) -> AbstractAsyncContextManager[_Wrapped]:
        return _Block(self._held(acquisition, wrap), acquisition)

    @asynccontextmanager
    async def _held(
        self, acquisition: Acquisition[_Held], wrap: Callable[[_Held], _Wrapped]
    ) -> AsyncGenerator[_Wrapped]:
        loop, limit = asyncio.get_running_loop(), asyncio.timeout(None)
        try:
            held = await acquisition.take().asFuture(loop)
            async with limit:
                self._arm(limit)
                try:
                    yield wrap(held)
                finally:
                    self._arm(None)
        except BaseException as error:
            # If the program was cancelled at the last moment, it has the lock and does not know it.
            is_lost = isinstance(error, TimeoutError) and limit.expired()
            loss = acquisition._loss()
            try:
                await acquisition.abandon(loss if is_lost else error).asFuture(loop)
            except LockLost as known:
                loss = known
            if is_lost:
                raise loss from error
            raise
        await acquisition.finish().asFuture(loop)

    def _arm(self, limit: asyncio.Timeout | None) -> None:
        self._limit = limit
        if limit is not None and self._has_happened and self._cancel:
            limit.reschedule(asyncio.get_running_loop().time())


def entered(acquisition: Acquisition[_Held]) -> AbstractAsyncContextManager[_Held]:
    return Loss(None, False).ends(acquisition)


class Lock(HeldLock):
    """A `HeldLock` whose `give_back` runs on the asyncio event loop."""

    async def give_back(self) -> None:
        """Release the lock before its block ends, by deleting its key.

        If the cluster is unavailable, the lock is free when its TTL ends. With asyncio or Twisted,
        this method is a coroutine.

        :raises LockLost: if the lock is lost already.
        """
        await Deferred.fromCoroutine(super().give_back()).asFuture(asyncio.get_running_loop())


class Leader(Lock):
    """The `HeldLock` of an elected leader, which can also publish a new value."""

    def __init__(self, leader: twisted_client.Leader) -> None:
        super().__init__(leader)
        self._twisted = lambda: leader

    set_value = awaited(twisted_client.Leader.set_value)


class _Values(AsyncIterator[bytes | None]):
    def __init__(self, values: AsyncIterator[bytes | None]) -> None:
        self._values = values

    async def __anext__(self) -> bytes | None:
        return await Deferred.fromCoroutine(self._next()).asFuture(asyncio.get_running_loop())

    async def _next(self) -> bytes | None:
        return await anext(self._values)


class Election:
    """An election of one leader among many processes. `Client.election` returns it."""

    def __init__(self, make: Callable[[], twisted_client.Election]) -> None:
        self._twisted = make

    leader = awaited(twisted_client.Election.leader)
    observe = wrapped(twisted_client.Election.observe, _Values)

    @decorating
    def lead(
        self,
        value: bytes | str | None = None,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> AbstractAsyncContextManager[Leader]:
        """Return a context manager that waits to be elected, and leads until its block ends.

        The block gets a `Leader`, which the client renews, and which can fence writes as ``held=``.

        :param value: what `leader` and `observe` report. By default it names this host and process.
        :param ttl_seconds: how long the leadership outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once.
        :param on_lost: called without arguments if the leadership is lost. It runs on a new thread
            in the blocking client, and on the event loop in the others.
        :param cancel: if true, a loss cancels the block at its next ``await``, as
            ``asyncio.timeout`` does, and the block raises `LockLost`. If false, the block goes on,
            and `check` reports the loss.
        :raises LockTaken: if another process leads for all of `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the leadership was lost.
        """
        loss = Loss(on_lost, cancel)
        leading = self._twisted().lead(
            value, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds, on_lost=loss
        )
        return loss.ends_as(leading, Leader)
