"""What a program has inside the block of a lock, and passes as ``held=``.

No client can know for sure that it still has a lock: the process may freeze right after it has
looked. So each write under a lock must carry the token, and its receiver must check it (Kleppmann,
"How to do distributed locking", 2016). With ``held=`` the store does that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Literal, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.updating.updates import Guard
from kvtwist.client.operations import Condition, Enqueue, Operation, checked_list
from kvtwist.client.recipes.renewal import Renewal
from kvtwist.client.records import BatchResult
from kvtwist.errors import LockLost

_Result = TypeVar("_Result")


class HeldLock:
    """A lock or a permit that this client holds. Any thread can use `token` and `check`.

    A write with ``held=`` is applied only if the lock is still held. If its key has another hash
    tag than the lock, the write runs as a transaction.
    """

    def __init__(self, source: Renewal | HeldLock) -> None:
        self._renewal: Renewal = source._renewal if isinstance(source, HeldLock) else source

    @property
    def token(self) -> int:
        """The fencing token, which is higher for each later holder of the lock.

        Send it to other systems, which must refuse a token lower than one that they have seen. See
        docs/guides/locks.md#fence-your-writes.

        :raises LockLost: if the lock is lost.
        """
        self.check()
        return self._renewal.token

    @property
    def seconds_left(self) -> float:
        """How long the lock remains safe without another renewal. It is 0 if the lock is lost."""
        return 0.0 if self._renewal.tell() else self._renewal.seconds_left

    def check(self) -> None:
        """Raise `LockLost` if the lock is lost. This sends no request, and works in any thread.

        :raises Unavailable: instead in a forked child, which does not see its parent's renewals.
        """
        self._renewal.check()

    def when_lost(self) -> Deferred[LockLost]:
        """Return a Twisted Deferred that fires if the lock is lost, but not when you release it.

        In the blocking client, it fires on a new thread.
        """
        return self._renewal.when_lost()

    def write(self, operation: Operation, *when: Condition) -> Deferred[Any]:
        """Apply `operation` if the lock is held and the conditions `when` hold.

        Return its result.
        """
        return self.batch((operation,), when).addCallback(lambda results: results[0])

    def batch(
        self, operations: Iterable[Operation], when: Iterable[Condition]
    ) -> Deferred[tuple[BatchResult, ...]]:
        """Apply `operations` if the lock is held and the conditions `when` hold.

        Return the results.
        """
        return commit(self._renewal.kv, "batch", [*operations], when, self)

    def guard(self, send: Callable[[Condition], Deferred[_Result]]) -> Deferred[_Result]:
        """Call `send` with the condition that the lock is held, which it must put first.

        :raises LockLost: if that condition fails.
        """
        return self._renewal.guard(send)

    async def give_back(self) -> None:
        """Release the lock before its block ends, by deleting its key.

        If the cluster is unavailable, the lock is free when its TTL ends. With asyncio or Twisted,
        this method is a coroutine.

        :raises LockLost: if the lock is lost already.
        """
        await self._renewal.give_back()


def check_held(held: object) -> None:
    """Raise `TypeError` unless *held* is a lock or ``None``."""
    if held is not None and not isinstance(held, HeldLock):
        raise TypeError(f"held is what `with lock(...) as held` gives, not {type(held).__name__}")


def guard_of(held: HeldLock | None) -> Guard | None:
    """Return what applies the fence of *held* to each attempt of an update."""
    check_held(held)
    return None if held is None else held.guard


def fenced(
    held: HeldLock | None, write: Callable[..., Deferred[_Result]], *arguments: Any, **keywords: Any
) -> Deferred[_Result]:
    """Call a *write* of `KV`, with the condition that *held* is still held as its ``fence``."""
    if held is None:
        return write(*arguments, **keywords)
    check_held(held)
    return held.guard(lambda fence: write(*arguments, **keywords, fence=fence))


def commit(
    kv: KV,
    kind: Literal["batch", "transaction"],
    operations: Sequence[Operation],
    when: Iterable[Condition],
    held: HeldLock | None,
) -> Deferred[tuple[Any, ...]]:
    """Send a batch or a transaction, which may be fenced and may add jobs."""
    for each in operations:
        if type(each) is Enqueue:  # it brings its recipe, because queues build on this module
            sending: Deferred[tuple[Any, ...]] = each._commit(kv, kind, operations, when, held)
            return sending
    send = kv.batch if kind == "batch" else kv.transaction
    return fenced(held, send, *operations, when=checked_list("when", when))
