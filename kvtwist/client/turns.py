"""Lets one client's calls of `update_many` on the same keys run one after the other.

At the same time they would only make each other fail. Calls whose keys merely overlap do not wait
for each other: one of them may be stuck on a partition that the other does not need.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

from twisted.internet.defer import DeferredLock
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.errors import Unavailable

_Result = TypeVar("_Result")


class Turns:
    """The queues of one client."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._locks: dict[Hashable, DeferredLock] = {}

    async def run(
        self, keys: Hashable, wait_seconds: float, work: Callable[[], Awaitable[_Result]]
    ) -> _Result:
        """:raises Unavailable: when earlier work on *keys* takes more than *wait_seconds*."""
        lock = self._locks.setdefault(keys, DeferredLock())
        turn = lock.acquire()
        try:
            await (turn if turn.called else turn.addTimeout(wait_seconds, self._reactor))
        except TimedOut:
            raise Unavailable(
                "nothing was changed: this client's earlier updates of the same keys used up the "
                "time. Send fewer at once, or raise timeout_seconds"
            ) from None
        try:
            return await work()
        finally:
            if lock.waiting:  # later, because a long queue that fails would overflow the stack
                self._reactor.callLater(0, self._release, keys)
            else:
                self._release(keys)

    def _release(self, keys: Hashable) -> None:
        lock = self._locks[keys]
        if not lock.waiting:
            del self._locks[keys]
        lock.release()
