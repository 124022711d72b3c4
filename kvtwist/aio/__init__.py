"""The client for asyncio programs::

    from kvtwist.aio import Client

    async with Client(":8001,:8002,:8003") as kv:
        await kv.put("user:42", "alice")

`kvtwist.client.Client` does the work, and describes methods, arguments and errors.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Any, Self, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvtwist.aio.blocks import decorating
from kvtwist.aio.calls import awaited, wrapped
from kvtwist.aio.recipes import Election, Job, Leader, Lock, Loss, Queue, entered
from kvtwist.api.operations import checked_bytes
from kvtwist.client import (
    BatchResult,
    CallReport,
    Change,
    Condition,
    Consistency,
    Counted,
    Delete,
    Duration,
    Enqueue,
    Get,
    HeldLock,
    Increment,
    Item,
    JobInfo,
    JobState,
    Lease,
    Mirror,
    Operation,
    Put,
    QueueStats,
    Record,
    Registration,
    Touch,
    TransactionResult,
)
from kvtwist.client import Client as TwistedClient
from kvtwist.client import Scan as TwistedScan
from kvtwist.client import Watch as TwistedWatch
from kvtwist.client.batch_types import AsyncioBatch, typed_as
from kvtwist.client.loop_client import Batches, LoopClient
from kvtwist.client.transaction_types import AsyncioTransaction
from kvtwist.kv.watching.watch import close_with
from kvtwist.recipes.arguments import TTL_SECONDS
from kvtwist.recipes.queues import typed as _typed_queues
from kvtwist.recipes.queues.policy import ATTEMPTS_MAX
from kvtwist.recipes.queues.queue import checked_queue
from kvtwist.recipes.typed import view as _view
from kvtwist.recipes.typed.codecs import T, TypedChange, TypedItem
from kvtwist.recipes.typed.forms import Asyncio, R
from kvtwist.recipes.typed.mirror import TypedMirror

__all__ = [
    "BatchResult",
    "CallReport",
    "Change",
    "Client",
    "Condition",
    "Consistency",
    "Counted",
    "Delete",
    "Duration",
    "Election",
    "Enqueue",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Job",
    "JobInfo",
    "JobState",
    "Leader",
    "Lease",
    "Mirror",
    "Operation",
    "Put",
    "Queue",
    "QueueStats",
    "Record",
    "Registration",
    "Scan",
    "Touch",
    "TransactionResult",
    "TypedChange",
    "TypedItem",
    "TypedJob",
    "TypedMirror",
    "TypedQueue",
    "TypedView",
    "Watch",
]

TypedView: TypeAlias = _view.TypedView[Asyncio, T]
TypedQueue: TypeAlias = _typed_queues.TypedQueue[Asyncio, T, R]
TypedJob: TypeAlias = _typed_queues.TypedJob[Asyncio, T, R]


class Scan(AsyncIterator[Item]):
    """`kvtwist.client.Scan` for asyncio."""

    def __init__(self, scan: TwistedScan) -> None:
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

    async def _take(self, batches: Batches) -> AsyncGenerator[Item]:
        loop = asyncio.get_running_loop()
        try:
            while not batches.is_over:
                for item in await batches.take().asFuture(loop):
                    yield item
        finally:
            if not batches.is_over:
                await batches.close().asFuture(loop)


class Watch(AsyncIterator[Change]):
    """`kvtwist.client.Watch` for asyncio."""

    def __init__(self, watch: TwistedWatch) -> None:
        self._watch = watch
        close_with(self, watch)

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

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await Deferred.fromCoroutine(self._watch.__aenter__()).asFuture(asyncio.get_running_loop())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Client(LoopClient, _view.HasTypedViews):
    """A client of one cluster, which belongs to the event loop of its first call."""

    _form = Asyncio()

    get = awaited(TwistedClient.get)
    put = awaited(TwistedClient.put)
    delete = awaited(TwistedClient.delete)
    touch = awaited(TwistedClient.touch)
    add = awaited(TwistedClient.add)
    compare_and_set = awaited(TwistedClient.compare_and_set)
    increment = awaited(TwistedClient.increment)
    batch = typed_as(AsyncioBatch)(awaited(cast("Any", TwistedClient.batch)))
    transaction = typed_as(AsyncioTransaction)(awaited(cast("Any", TwistedClient.transaction)))
    update = awaited(TwistedClient.update)
    update_many = awaited(TwistedClient.update_many)
    get_json = awaited(TwistedClient.get_json)
    put_json = awaited(TwistedClient.put_json)
    update_json = awaited(TwistedClient.update_json)
    get_many = awaited(TwistedClient.get_many)
    put_many = awaited(TwistedClient.put_many)
    delete_many = awaited(TwistedClient.delete_many)
    delete_prefix = awaited(TwistedClient.delete_prefix)
    count = awaited(TwistedClient.count)
    queues = awaited(TwistedClient.queues)
    wait = awaited(TwistedClient.wait)
    mirror = awaited(TwistedClient.mirror)
    scan = wrapped(TwistedClient.scan, Scan)
    watch = wrapped(TwistedClient.watch, Watch)
    register = decorating(wrapped(TwistedClient.register, entered))

    @decorating
    def lock(
        self,
        key: bytes | str,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        value: bytes | str | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> AbstractAsyncContextManager[HeldLock]:
        """As `kvtwist.client.Client.lock`, but the lock ends the block if it is lost.

        It cancels the block at its next ``await``, as ``asyncio.timeout`` does. The block then
        raises `LockLost`.

        :param cancel: ``False`` lets the block go on. `HeldLock.check` says whether the lock is
            lost.
        """
        loss = Loss(on_lost, cancel)
        lock = self._twisted().lock(
            key, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds, value=value, on_lost=loss
        )
        return loss.ends_as(lock, Lock)

    @decorating
    def lease(
        self,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> AbstractAsyncContextManager[Lease]:
        """As `kvtwist.client.Client.lease`. *cancel* is as for `lock`."""
        loss = Loss(on_lost, cancel)
        return loss.ends(self._twisted().lease(ttl_seconds=ttl_seconds, on_lost=loss))

    @decorating
    def semaphore(
        self,
        name: bytes | str,
        limit: int,
        *,
        ttl_seconds: Duration = TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
        cancel: bool = True,
    ) -> AbstractAsyncContextManager[HeldLock]:
        """As `kvtwist.client.Client.semaphore`. *cancel* is as for `lock`."""
        loss = Loss(on_lost, cancel)
        permit = self._twisted().semaphore(
            name, limit, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds, on_lost=loss
        )
        return loss.ends_as(permit, Lock)

    def election(self, key: bytes | str) -> Election:
        """As `kvtwist.client.Client.election`."""
        checked_bytes("key", key)
        return Election(lambda: self._twisted().election(key))

    def queue(
        self,
        name: bytes | str,
        *,
        attempts_max: int | None = ATTEMPTS_MAX,
        backoff: Duration | Iterable[Duration] | None = None,
        strict_attempts: bool | None = None,
    ) -> Queue:
        """As `kvtwist.client.Client.queue`."""
        layout, policy = checked_queue(name, attempts_max, backoff, strict_attempts)
        pauses = policy.pauses_seconds or None
        return Queue(
            lambda: self._twisted().queue(
                name, attempts_max=attempts_max, backoff=pauses, strict_attempts=strict_attempts
            ),
            lambda: layout._replace(prefix=self._prefix + layout.prefix),
        )

    async def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        if self._made is not None:
            await self._made.close().asFuture(asyncio.get_running_loop())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
