"""What a program has inside the block of a lock, and passes as ``held=``.

No client can know for sure that it still has a lock: the process may freeze right after it has
looked. So each write under a lock must carry the token, and its receiver must check it (Kleppmann,
"How to do distributed locking", 2016). With ``held=`` the store does that.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.api.operations import Condition, Operation
from kvtwist.api.records import BatchResult
from kvtwist.errors import LockLost
from kvtwist.recipes.renewal import Renewal

_Result = TypeVar("_Result")


class HeldLock:
    """A lock that this client has taken. `token` and `check` can be used in any thread."""

    def __init__(self, source: Renewal | HeldLock) -> None:
        self._renewal: Renewal = source._renewal if isinstance(source, HeldLock) else source

    @property
    def token(self) -> int:
        """The fencing token. Send it to other systems, which must refuse a lower one than before.

        :raises LockLost: when the client no longer has the lock.
        """
        self.check()
        return self._renewal.token

    @property
    def seconds_left(self) -> float:
        """How long the client can count on the lock if no renewal succeeds; 0 if it is lost."""
        return 0.0 if self._renewal.tell() else self._renewal.seconds_left

    def check(self) -> None:
        """:raises LockLost: when the client can no longer count on the lock.
        :raises Unavailable: instead, in a forked child: it does not see its parent's renewals.
        """
        self._renewal.check()

    def when_lost(self) -> Deferred[LockLost]:
        """Fires when the lock is lost, but not when the client gives it back."""
        return self._renewal.when_lost()

    def write(self, operation: Operation, *when: Condition) -> Deferred[Any]:
        """Carry out *operation* only if this client still has the lock. Returns its result."""
        return self.batch((operation,), when).addCallback(lambda results: results[0])

    def batch(
        self, operations: Iterable[Operation], when: Iterable[Condition]
    ) -> Deferred[tuple[BatchResult, ...]]:
        """The same for a batch."""
        return self._renewal.context.store.batch(*operations, when=when, held=self)

    def guard(self, send: Callable[[Condition], Deferred[_Result]]) -> Deferred[_Result]:
        """Call *send* with the condition that the lock is held. It must be the first one."""
        return self._renewal.guard(send)

    async def give_back(self) -> None:
        """Delete the key. If no node can be reached, the lock is free when its lease ends.

        :raises LockLost: when the client no longer has the lock.
        """
        await self._renewal.give_back()


def check_held(held: object) -> None:
    if held is not None and not isinstance(held, HeldLock):
        raise TypeError(f"held is what `with lock(...) as held` gives, not {type(held).__name__}")
