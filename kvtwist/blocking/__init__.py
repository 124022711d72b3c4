"""The client for blocking programs: Django, Flask, Celery, scripts, the Python prompt::

    from kvtwist.blocking import Client

    with Client(":8001,:8002,:8003") as kv:
        kv.put("user:42", "alice")

Any number of threads can share one client: their requests travel together. It works on one thread
of its own in each process, also after a fork.

`kvtwist.client.Client` does the work, and describes methods, arguments and errors.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from typing import Any, Self, TypeAlias, cast

from twisted.internet.defer import Deferred

from kvtwist.api.operations import checked_bytes
from kvtwist.blocking import calls
from kvtwist.blocking.blocks import decorating
from kvtwist.blocking.calls import blocked, wrapped
from kvtwist.blocking.log import thread_log
from kvtwist.blocking.recipes import Election, Job, Leader, Queue, entered, entered_lock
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
from kvtwist.client.batch_types import BlockingBatch, typed_as
from kvtwist.client.loop_client import Batches, LoopClient
from kvtwist.client.transaction_types import BlockingTransaction
from kvtwist.errors import KvtwistError
from kvtwist.kv.watching.watch import close_with
from kvtwist.recipes.queues import typed as _typed_queues
from kvtwist.recipes.queues.policy import ATTEMPTS_MAX
from kvtwist.recipes.queues.queue import checked_queue
from kvtwist.recipes.typed import view as _view
from kvtwist.recipes.typed.codecs import T, TypedChange, TypedItem
from kvtwist.recipes.typed.forms import Blocking, R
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

TypedView: TypeAlias = _view.TypedView[Blocking, T]
TypedQueue: TypeAlias = _typed_queues.TypedQueue[Blocking, T, R]
TypedJob: TypeAlias = _typed_queues.TypedJob[Blocking, T, R]


class Scan(Iterator[Item]):
    """`kvtwist.client.Scan` for blocking programs."""

    def __init__(self, scan: TwistedScan) -> None:
        self._scan = scan
        self._worker = calls.worker
        self._items = self._take(Batches(scan))

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on."""
        return self._scan.cursor

    def __next__(self) -> Item:
        return next(self._items)

    def close(self) -> None:
        """End the scan."""
        self._items.close()

    def _take(self, batches: Batches) -> Generator[Item]:
        try:
            while not batches.is_over:
                yield from self._worker.call(batches.take)
        finally:
            if not batches.is_over:
                self._worker.end(batches.close)


class Watch(Iterator[Change]):
    """`kvtwist.client.Watch` for blocking programs."""

    def __init__(self, watch: TwistedWatch) -> None:
        self._watch = watch
        self._worker = calls.worker
        close_with(self, watch)
        self._error: KvtwistError | None = None
        try:
            self._worker.call(lambda: Deferred.fromCoroutine(watch.__aenter__()))
        except KvtwistError as error:  # programs expect the errors of a watch from its loop
            self._error = error

    @property
    def cursor(self) -> bytes | None:
        """Where another watch can go on."""
        return self._watch.cursor

    def __next__(self) -> Change:
        error, self._error = self._error, None
        if error is not None:
            raise error
        try:
            return self._worker.call(lambda: Deferred.fromCoroutine(self._watch.__anext__()))
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        """End the watch."""
        self._worker.end(lambda: Deferred.fromCoroutine(self._watch.aclose()))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Client(LoopClient, _view.HasTypedViews):
    """A client of one cluster, for any number of threads."""

    _form = Blocking()

    _log = thread_log

    get = blocked(TwistedClient.get)
    put = blocked(TwistedClient.put)
    delete = blocked(TwistedClient.delete)
    touch = blocked(TwistedClient.touch)
    add = blocked(TwistedClient.add)
    compare_and_set = blocked(TwistedClient.compare_and_set)
    increment = blocked(TwistedClient.increment)
    batch = typed_as(BlockingBatch)(blocked(cast("Any", TwistedClient.batch)))
    transaction = typed_as(BlockingTransaction)(blocked(cast("Any", TwistedClient.transaction)))
    update = blocked(TwistedClient.update)
    update_many = blocked(TwistedClient.update_many)
    get_json = blocked(TwistedClient.get_json)
    put_json = blocked(TwistedClient.put_json)
    update_json = blocked(TwistedClient.update_json)
    get_many = blocked(TwistedClient.get_many)
    put_many = blocked(TwistedClient.put_many)
    delete_many = blocked(TwistedClient.delete_many)
    delete_prefix = blocked(TwistedClient.delete_prefix)
    count = blocked(TwistedClient.count)
    queues = blocked(TwistedClient.queues)
    wait = blocked(TwistedClient.wait)
    mirror = blocked(TwistedClient.mirror)
    scan = wrapped(TwistedClient.scan, Scan)
    watch = wrapped(TwistedClient.watch, Watch)
    lock = decorating(wrapped(TwistedClient.lock, entered_lock))
    semaphore = decorating(wrapped(TwistedClient.semaphore, entered_lock))
    lease = decorating(wrapped(TwistedClient.lease, entered))
    register = decorating(wrapped(TwistedClient.register, entered))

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

    def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        client = self._made
        if client is not None and not client.is_inherited:
            calls.worker.end(client.close)
            thread_log.flush()  # a child of `multiprocessing` runs nothing at its exit

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
