"""The client for asyncio programs::

    from kvtwist.aio import Client

    async with Client(":8001,:8002,:8003") as kv:
        await kv.put("user:42", "alice")

`kvtwist.client.Client` does the work. ``make references`` copies its docstrings into this package.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, Self, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvtwist.aio.blocks import decorating
from kvtwist.aio.calls import awaited, wrapped
from kvtwist.aio.recipes import Election, Leader, Lock, Loss, entered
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
    Lease,
    Mirror,
    Operation,
    Put,
    Record,
    Registration,
    Touch,
    TransactionResult,
)
from kvtwist.client import Client as TwistedClient
from kvtwist.client import Scan as TwistedScan
from kvtwist.client import Watch as TwistedWatch
from kvtwist.client.batch_types import AsyncioBatch, typed_as
from kvtwist.client.kv.watching.watch import close_with
from kvtwist.client.lazy_imports import queue_names
from kvtwist.client.loop_client import Batches, LoopClient
from kvtwist.client.operations import checked_bytes
from kvtwist.client.queues.model.policy import ATTEMPTS_MAX, JITTER
from kvtwist.client.recipes.arguments import TTL_SECONDS
from kvtwist.client.transaction_types import AsyncioTransaction
from kvtwist.client.typed import view as _view
from kvtwist.client.typed.codecs import T, TypedChange, TypedItem
from kvtwist.client.typed.forms import Asyncio
from kvtwist.client.typed.mirror import TypedMirror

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
    "Schedule",
    "ScheduleInfo",
    "Touch",
    "TransactionResult",
    "TypedChange",
    "TypedItem",
    "TypedJob",
    "TypedMirror",
    "TypedQueue",
    "TypedView",
    "Watch",
    "WorkerInfo",
]

TypedView: TypeAlias = _view.TypedView[Asyncio, T]

if TYPE_CHECKING:
    from kvtwist.aio.queues import (
        Job,
        JobInfo,
        JobState,
        Queue,
        QueueStats,
        Schedule,
        ScheduleInfo,
        TypedJob,
        TypedQueue,
        WorkerInfo,
    )
else:
    __getattr__, __dir__ = queue_names(__name__, "queues")


class Scan(AsyncIterator[Item]):
    """An iterator over the `Item` of each key, in the order of the keys.

    `Client.scan` returns it.
    """

    def __init__(self, scan: TwistedScan) -> None:
        self._scan = scan
        self._items = self._take(Batches(scan))

    @property
    def cursor(self) -> bytes | None:
        """The position to pass as `after` to `watch`, or ``None`` before the first item.

        That watch reports every change that the scan has missed, and possibly some that it has
        seen.
        """
        return self._scan.cursor

    def __anext__(self) -> Awaitable[Item]:
        return self._items.__anext__()

    async def aclose(self) -> None:
        """End the scan early."""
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
    """An iterator over each `Change` to the keys with a prefix.

    ``await``, ``async with`` or the first iteration starts it, and ``async with`` also closes it.
    """

    def __init__(self, watch: TwistedWatch) -> None:
        self._watch = watch
        close_with(self, watch)

    @property
    def cursor(self) -> bytes | None:
        """The position after the last change that you have received, for ``watch(after=...)``.

        It also advances while only other keys change. It is ``None`` until the watch has reached
        the cluster.
        """
        return self._watch.cursor

    async def __anext__(self) -> Change:
        waiting = Deferred.fromCoroutine(self._watch.__anext__())
        return await waiting.asFuture(asyncio.get_running_loop())

    async def aclose(self) -> None:
        """End the watch, and free its resources in the client."""
        await self._watch.aclose()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        await Deferred.fromCoroutine(self._watch.__aenter__()).asFuture(asyncio.get_running_loop())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


class Client(LoopClient, _view.HasTypedViews):
    """An asyncio client of one cluster, which belongs to the event loop of its first call::

        async with Client(":8001,:8002,:8003") as kv:
            await kv.put("user:42", "alice")

    It connects at its first call. `close`, or the end of the block, closes its connections.

    Keys and values are ``bytes``, or ``str``, which is encoded as UTF-8. A duration is a number of
    seconds, or a ``timedelta``. An invalid argument raises `TypeError` or `ValueError` before
    anything is sent.

    Any request can raise `Unavailable` if no node serves it in time, or `Refused` if the cluster
    does not accept it. Such a request had no effect. A write that got no answer raises
    `OutcomeUnknown`, and may still be applied.

    :param peers: the addresses of some nodes, as a string such as ``":8001,:8002"``, or as a list.
        The client discovers the other nodes. The default is ``KVTWIST_PEERS`` in the environment.
    :param timeout_seconds: the deadline of each call, including connecting, queueing and retries.
        See docs/guides/production.md#timeouts.
    :param consistency: the default for `get` and `get_many`. Recent reads are faster, and can
        miss the writes of the last 0.4 s. Stale reads work without a majority, but they can be
        hours old. See docs/reference/guarantees.md#recent-reads.
    :param cert: the path of a certificate from ``kvcli cert client``. The default is
        ``KVTWIST_CERT``. Without a certificate, the client connects only to loopback addresses. See
        docs/operations/security.md#client-certificates.
    :param insecure: if true, the client connects without TLS, even to other machines. Anyone on the
        network path can then read and change the data.
    :param cluster_id: connect only to the cluster whose id begins with these 8 to 32 hex digits.
        The default is ``KVTWIST_CLUSTER_ID``. Without an id, or with ``""``, the client uses the
        cluster of most of the `peers` that answer. See
        docs/guides/production.md#pin-the-cluster-id.
    :param on_call: a function that gets a `CallReport` of each finished call. It must not be
        a coroutine function. The blocking client calls it on a separate thread, and the others on
        the event loop. See docs/guides/slow-calls.md.
    :raises ConfigurationError: if `peers` or `cluster_id` is invalid. The first call raises it if
        the certificate is missing or invalid.
    """

    _form = Asyncio()

    get = awaited(TwistedClient.get)
    put = awaited(TwistedClient.put)
    delete = awaited(TwistedClient.delete)
    touch = awaited(TwistedClient.touch)
    add = awaited(TwistedClient.add)
    compare_and_set = awaited(TwistedClient.compare_and_set)
    increment = awaited(TwistedClient.increment)
    batch = typed_as(AsyncioBatch)(awaited(cast("Any", TwistedClient.batch)))
    """Apply `operations` atomically to keys with one hash tag, and return the result of each.

    For example, ``{cart:7}:total`` and ``{cart:7}:items`` have the same hash tag. Each
    operation, such as a `Get` or a `Put`, sees the effects of those before it.

    :param when: a list of `Condition` objects that must hold before the first operation.
    :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
    :raises DifferentTags: if the hash tags differ. Use `transaction` for such keys.
    :raises ConditionsFailed: if a condition is false. Nothing is changed.
    :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
    """
    transaction = typed_as(AsyncioTransaction)(awaited(cast("Any", TwistedClient.transaction)))
    """Apply `operations` atomically to any keys, and return the result of each.

    Transactions are strictly serializable. The results have no new versions: a `Put` gives
    ``None``, an `Increment` gives the sum, and a `Get` of a key that the transaction has
    written has version 0. A read-only transaction needs no log entry and no write permission,
    and its records have TTLs. See docs/guides/transactions.md.

    :param when: a list of `Condition` objects that must hold before the first operation.
    :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
    :raises KeyLocked: if another transaction blocks a key until the deadline.
    :raises ConditionsFailed: if a condition is false. Nothing is changed.
    :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
    """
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
        """Return a context manager that holds the lock `key`, and gives its block a `HeldLock`.

        Only one client holds a lock at a time. The client renews it until the block ends. If it
        cannot, the lock is lost, which a paused process notices too late. Pass the `HeldLock` as
        ``held=`` to fence a write. See docs/guides/locks.md.

        Locks need a cluster on disk. In memory, a restart of a node frees its locks, and the next
        fencing token may be lower.

        :param ttl_seconds: how long the lock outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once. In an
            outage, the last try can take longer.
        :param value: the value of the key, which others can read. By default it names this host and
            process.
        :param on_lost: called without arguments if the lock is lost. It runs on a new thread in the
            blocking client, and on the event loop in the others.
        :param cancel: if true, a loss cancels the block at its next ``await``, as
            ``asyncio.timeout`` does, and the block raises `LockLost`. If false, the block goes on,
            and `check` reports the loss.
        :raises LockTaken: if the lock is not free within `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the lock was lost.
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
        """Return a context manager with a `Lease`, whose keys are deleted when its block ends.

        Pass the lease as ``lease=`` to a write, and the client keeps renewing that key. A key that
        someone overwrites or deletes leaves the lease. If a key cannot be renewed in time, the
        lease is lost with all its keys. See docs/guides/locks.md#delete-keys-when-a-process-ends.

        :param ttl_seconds: how long the keys outlast a process that has died.
        :param on_lost: called without arguments if the lease is lost. It runs on a new thread in
            the blocking client, and on the event loop in the others.
        :param cancel: if true, a loss cancels the block at its next ``await``, as
            ``asyncio.timeout`` does, and the block raises `LockLost`. If false, the block goes on,
            and `check` reports the loss.
        :raises LockLost: at the end of the block, if the lease was lost.
        """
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
        """Return a context manager that holds one of the `limit` permits of the semaphore `name`.

        Its block gets a `HeldLock`, which the client renews. See
        docs/guides/locks.md#limit-concurrency.

        :param ttl_seconds: how long the permit outlasts a holder that has died.
        :param wait_seconds: how long to wait. ``None`` means for ever, and 0 tries once. In an
            outage, the last try can take longer.
        :param on_lost: called without arguments if the permit is lost. It runs on a new thread in
            the blocking client, and on the event loop in the others.
        :param cancel: if true, a loss cancels the block at its next ``await``, as
            ``asyncio.timeout`` does, and the block raises `LockLost`. If false, the block goes on,
            and `check` reports the loss.
        :raises LockTaken: if no permit is free within `wait_seconds`.
        :raises Unavailable: if an outage lasts that long.
        :raises LockLost: at the end of the block, if the permit was lost.
        :raises Refused: if the semaphore is held with another limit.
        """
        loss = Loss(on_lost, cancel)
        permit = self._twisted().semaphore(
            name, limit, ttl_seconds=ttl_seconds, wait_seconds=wait_seconds, on_lost=loss
        )
        return loss.ends_as(permit, Lock)

    def election(self, key: bytes | str) -> Election:
        """Return the `Election` whose leader holds the lock `key`. This sends no request."""
        checked_bytes("key", key)
        return Election(lambda: self._twisted().election(key))

    def queue(
        self,
        name: bytes | str,
        *,
        attempts_max: int | None = ATTEMPTS_MAX,
        backoff: Duration | Iterable[Duration] | None = None,
        strict_attempts: bool | None = None,
        jitter: float = JITTER,
    ) -> Queue:
        """Return the durable `Queue` with this `name`. This sends no request.

        A job's effects in the store happen exactly once. The options affect only `work` and `take`
        on the returned object, except that jobs which it adds with one strict attempt run at
        most once on any worker. See docs/guides/queues.md#retries-and-dead-letters.

        :param attempts_max: after this many failures, a job is a dead letter. ``None`` means never.
        :param backoff: the pause after a failure, or a list of pauses whose last one repeats.
            ``None`` selects the default of `work` or `take`.
        :param strict_attempts: if true, each run that you do not `release` counts as an attempt,
            even if a stop, an outage or a crash ends it. With ``None``, that holds only with
            ``attempts_max=1``.
        :param jitter: lengthens each pause after a failure by up to this fraction, from 0 to 1, so
            that jobs which have failed together do not return together.
        """
        from kvtwist.aio.queues import Queue
        from kvtwist.client.queues.queue import checked_queue

        layout, policy = checked_queue(name, attempts_max, backoff, strict_attempts, jitter)
        pauses = policy.pauses_seconds or None
        return Queue(
            lambda: self._twisted().queue(
                name,
                attempts_max=attempts_max,
                backoff=pauses,
                strict_attempts=strict_attempts,
                jitter=jitter,
            ),
            lambda: layout._replace(prefix=self._prefix + layout.prefix),
            policy.is_once,
        )

    async def close(self) -> None:
        """Close all connections. Calls in flight raise `Unavailable` or `OutcomeUnknown`."""
        if self._made is not None:
            await self._made.close().asFuture(asyncio.get_running_loop())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
