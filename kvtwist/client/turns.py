"""Lets one client's calls of `update_many` on the same keys run one after the other.

At the same time they would only make each other fail. Calls whose keys merely overlap do not wait
for each other: one of them may be stuck on a partition that the other does not need.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from typing import Any, TypeVar

from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.errors import Unavailable
from kvtwist.semaphore import Semaphore

_Result = TypeVar("_Result")


class Turns:
    """The queues of one client."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._locks: dict[Hashable, Semaphore] = {}

    async def run(
        self, keys: Hashable, wait_seconds: float, work: Callable[[], Awaitable[_Result]]
    ) -> _Result:
        """:raises Unavailable: when earlier work on *keys* takes more than *wait_seconds*."""
        lock = self._locks.setdefault(keys, Semaphore(1))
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
            lock.release()
            if lock.tokens and self._locks.get(keys) is lock:
                del self._locks[keys]
