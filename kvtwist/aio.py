"""The client for asyncio programs::

    from kvtwist.aio import Client

    async with Client(":8001,:8002,:8003") as kv:
        await kv.put("user:42", "alice")

`kvtwist.client.Client` does the work, and describes methods, arguments and errors.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import (
    BatchResult,
    Change,
    Condition,
    Consistency,
    Counted,
    Delete,
    Duration,
    Get,
    HeldLock,
    Increment,
    Item,
    Mirror,
    Operation,
    Put,
    Record,
    Touch,
    TransactionResult,
)
from kvtwist.client import Client as Core
from kvtwist.client import Lock as CoreLock
from kvtwist.client import Scan as CoreScan
from kvtwist.client import Watch as CoreWatch
from kvtwist.client.batch_types import AsyncioBatch, typed_as
from kvtwist.client.dropped import close_watch_when_dropped
from kvtwist.client.locks import TTL_SECONDS
from kvtwist.client.loop_client import Batches, LoopClient, described
from kvtwist.client.transaction_types import AsyncioTransaction
from kvtwist.errors import LockLost

__all__ = [
    "BatchResult",
    "Change",
    "Client",
    "Condition",
    "Consistency",
    "Counted",
    "Delete",
    "Duration",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Mirror",
    "Operation",
    "Put",
    "Record",
    "Scan",
    "Touch",
    "TransactionResult",
    "Watch",
]

_P = ParamSpec("_P")
_Result = TypeVar("_Result")
_Wrapped = TypeVar("_Wrapped")


def _awaited(
    method: Callable[Concatenate[Core, _P], Deferred[_Result]],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _Result]]:
    """The method for asyncio."""

    @described(method, is_blocking=False)
    async def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Result:
        # `Deferred.asFuture` makes a dozen more objects. In a large gather, the garbage collector
        # spends more time on them than the client on its calls.
        future: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()
        called = method(self._core(), *args, **kwargs).addBoth(_settle, future)
        try:
            return await future
        except asyncio.CancelledError:
            called.cancel()
            raise

    return call


def _settle(result: object, future: asyncio.Future[Any]) -> None:
    if future.cancelled():
        return
    if isinstance(result, Failure):
        assert result.value is not None
        future.set_exception(result.value)
    else:
        future.set_result(result)


def _wrapped(
    method: Callable[Concatenate[Core, _P], _Result], wrap: Callable[[_Result], _Wrapped]
) -> Callable[Concatenate[Any, _P], _Wrapped]:
    """The method for asyncio, if it returns no Deferred."""

    @described(method, is_blocking=False)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Wrapped:
        return wrap(method(self._core(), *args, **kwargs))

    return call


class Scan(AsyncIterator[Item]):
    """`kvtwist.client.Scan` for asyncio."""

    def __init__(self, scan: CoreScan) -> None:
        self._scan = scan
        self._items = self._take(Batches(scan))

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on."""
        return self._scan.cursor

    def __anext__(self) -> Awaitable[Item]:
        return self._items.__anext__()

    async def aclose(self) -> None:
        """End the scan."""
        await self._items.aclose()

    async def _take(self, batches: Batches[Item]) -> AsyncGenerator[Item]:
        loop = asyncio.get_running_loop()
        try:
            while batch := await batches.take().asFuture(loop):
                for item in batch:
                    yield item
        finally:
            await batches.close().asFuture(loop)


class Watch(AsyncIterator[Change]):
    """`kvtwist.client.Watch` for asyncio."""

    def __init__(self, watch: CoreWatch) -> None:
        self._watch = watch
        close_watch_when_dropped(self, watch, asyncio.get_running_loop())

    @property
    def cursor(self) -> bytes | None:
        """Where another watch can go on."""
        return self._watch.cursor

    async def __anext__(self) -> Change:
        waiting = Deferred.fromCoroutine(self._watch.__anext__())
        return await waiting.asFuture(asyncio.get_running_loop())

    async def aclose(self) -> None:
        """End the watch."""
        await self._watch.aclose()


@asynccontextmanager
async def _held(lock: CoreLock, cancel: bool) -> AsyncGenerator[HeldLock]:
    loop = asyncio.get_running_loop()
    try:
        held = await lock.take().asFuture(loop)
        async with asyncio.timeout(None) as limit:
            if cancel:
                held.when_lost().addCallback(lambda _: limit.reschedule(loop.time()))
            yield held
    except BaseException as error:
        # If the program was cancelled at the last moment, it has the lock and does not know it.
        try:
            await lock.give_back().asFuture(loop)
        except LockLost:
            if isinstance(error, TimeoutError) and limit.expired():
                raise
        raise
    await lock.give_back().asFuture(loop)


class Client(LoopClient):
    """A client of one cluster, which belongs to the event loop of its first call."""

    get = _awaited(Core.get)
    put = _awaited(Core.put)
    delete = _awaited(Core.delete)
    touch = _awaited(Core.touch)
    add = _awaited(Core.add)
    compare_and_set = _awaited(Core.compare_and_set)
    increment = _awaited(Core.increment)
    batch = typed_as(AsyncioBatch)(_awaited(cast("Any", Core.batch)))
    transaction = typed_as(AsyncioTransaction)(_awaited(cast("Any", Core.transaction)))
    update = _awaited(Core.update)
    update_many = _awaited(Core.update_many)
    get_json = _awaited(Core.get_json)
    put_json = _awaited(Core.put_json)
    update_json = _awaited(Core.update_json)
    get_many = _awaited(Core.get_many)
    put_many = _awaited(Core.put_many)
    delete_many = _awaited(Core.delete_many)
    delete_prefix = _awaited(Core.delete_prefix)
    count = _awaited(Core.count)
    wait = _awaited(Core.wait)
    mirror = _awaited(Core.mirror)
    scan = _wrapped(Core.scan, Scan)
    watch = _wrapped(Core.watch, Watch)

    def lock(
        self,
        key: bytes | str,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        value: bytes | str | None = None,
        cancel: bool = True,
    ) -> AbstractAsyncContextManager[HeldLock]:
        """As `kvtwist.client.Client.lock`, but the lock ends the block if it is lost.

        It cancels the block at its next ``await``, as ``asyncio.timeout`` does. The block then
        raises `LockLost`.

        :param cancel: ``False`` lets the block go on. `HeldLock.check` says whether the lock is
            lost.
        """
        lock = self._core().lock(
            key, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds, value=value
        )
        return _held(lock, cancel)

    async def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        if self._made is not None:
            await self._made.close().asFuture(asyncio.get_running_loop())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
