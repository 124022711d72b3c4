"""The client for blocking programs: Django, Flask, Celery, scripts, the Python prompt::

    from kvtwist.blocking import Client

    with Client(":8001,:8002,:8003") as kv:
        kv.put("user:42", "alice")

Any number of threads can share one client: their requests travel together. It works on one thread
of its own in each process, also after a fork.

`kvtwist.client.Client` does the work, and describes methods, arguments and errors.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, cast

from twisted.internet.defer import Deferred, succeed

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
from kvtwist.client.batch_types import BlockingBatch, typed_as
from kvtwist.client.dropped import close_watch_when_dropped
from kvtwist.client.loop_client import Batches, LoopClient, described
from kvtwist.client.loops.thread import LoopThread
from kvtwist.client.transaction_types import BlockingTransaction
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

_worker = LoopThread()
_inherited: list[LoopThread] = []
"""Never freed: closing the parent's event loop would change the selector that they share."""


def _forked() -> None:
    global _worker
    _worker.is_inherited = True
    _inherited.append(_worker)
    _worker = LoopThread()


if hasattr(os, "register_at_fork"):  # Windows has no forks
    os.register_at_fork(after_in_child=_forked)


def _blocked(
    method: Callable[Concatenate[Core, _P], Deferred[_Result]],
) -> Callable[Concatenate[Any, _P], _Result]:
    """The same method for blocking programs."""

    @described(method, is_blocking=True)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Result:
        return _worker.call(lambda: method(self._core(), *args, **kwargs))

    return call


def _wrapped(
    method: Callable[Concatenate[Core, _P], _Result], wrap: Callable[[_Result], _Wrapped]
) -> Callable[Concatenate[Any, _P], _Wrapped]:
    """The method for blocking programs, if it returns no Deferred."""

    @described(method, is_blocking=True)
    def call(self: Client, /, *args: _P.args, **kwargs: _P.kwargs) -> _Wrapped:
        return wrap(_worker.call(lambda: succeed(method(self._core(), *args, **kwargs))))

    return call


class Scan(Iterator[Item]):
    """`kvtwist.client.Scan` for blocking programs."""

    def __init__(self, scan: CoreScan) -> None:
        self._scan = scan
        self._worker = _worker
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

    def _take(self, batches: Batches[Item]) -> Generator[Item]:
        try:
            while batch := self._worker.call(batches.take):
                yield from batch
        finally:
            self._worker.end(batches.close)


class Watch(Iterator[Change]):
    """`kvtwist.client.Watch` for blocking programs."""

    def __init__(self, watch: CoreWatch) -> None:
        self._watch = watch
        self._worker = _worker
        close_watch_when_dropped(self, watch, _worker.loop)

    @property
    def cursor(self) -> bytes | None:
        """Where another watch can go on."""
        return self._watch.cursor

    def __next__(self) -> Change:
        try:
            return self._worker.call(lambda: Deferred.fromCoroutine(self._watch.__anext__()))
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        """End the watch."""
        self._worker.end(lambda: Deferred.fromCoroutine(self._watch.aclose()))


def _held(lock: CoreLock) -> AbstractContextManager[HeldLock]:
    return _held_on(_worker, lock)


@contextmanager
def _held_on(worker: LoopThread, lock: CoreLock) -> Generator[HeldLock]:
    try:
        yield worker.call(lock.take)
    except BaseException:
        # After Ctrl-C at the last moment, the program has the lock and does not know it.
        with suppress(LockLost):
            worker.end(lock.give_back)
        raise
    worker.end(lock.give_back)


class Client(LoopClient):
    """A client of one cluster, for any number of threads."""

    get = _blocked(Core.get)
    put = _blocked(Core.put)
    delete = _blocked(Core.delete)
    touch = _blocked(Core.touch)
    add = _blocked(Core.add)
    compare_and_set = _blocked(Core.compare_and_set)
    increment = _blocked(Core.increment)
    batch = typed_as(BlockingBatch)(_blocked(cast("Any", Core.batch)))
    transaction = typed_as(BlockingTransaction)(_blocked(cast("Any", Core.transaction)))
    update = _blocked(Core.update)
    update_many = _blocked(Core.update_many)
    get_json = _blocked(Core.get_json)
    put_json = _blocked(Core.put_json)
    update_json = _blocked(Core.update_json)
    get_many = _blocked(Core.get_many)
    put_many = _blocked(Core.put_many)
    delete_many = _blocked(Core.delete_many)
    delete_prefix = _blocked(Core.delete_prefix)
    count = _blocked(Core.count)
    wait = _blocked(Core.wait)
    mirror = _blocked(Core.mirror)
    scan = _wrapped(Core.scan, Scan)
    watch = _wrapped(Core.watch, Watch)
    lock = _wrapped(Core.lock, _held)

    def close(self) -> None:
        """Close all connections. Requests in flight fail."""
        core = self._made
        if core is not None and not core.is_inherited:
            _worker.end(core.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
