"""Ways to wait for work that a waiter's cancellation must not end."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable
from typing import Any, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import KvtwistError

_Result = TypeVar("_Result")


class Waiters(dict[Deferred[_Result], None]):
    """The callers that wait for one event, in order. A cancelled one is forgotten."""

    def wait(self) -> Deferred[_Result]:
        waiter: Deferred[_Result] = Deferred(lambda cancelled: self.pop(cancelled, None))
        self[waiter] = None
        return waiter

    def wake(self, result: _Result | Failure) -> None:
        """A caller that begins to wait meanwhile waits for the next event."""
        waiters = [*self]
        self.clear()
        for each in waiters:
            if not each.called:  # the callback of another one may have cancelled it
                each.callback(result)  # a Failure, too: it becomes the error


class SingleFlight(dict[Hashable, Waiters[_Result]]):
    """The work that is under way, by name. Callers that need it at the same time share it."""

    def run(
        self, name: Hashable, work: Callable[[], Coroutine[Any, Any, _Result]]
    ) -> Deferred[_Result]:
        """The result of *work*, or of the work with this name that has begun already."""
        if name in self:
            return self[name].wait()
        result = self.setdefault(name, Waiters()).wait()
        Deferred.fromCoroutine(work()).addBoth(lambda ended: self.pop(name).wake(ended))
        return result


def shielded(
    work: Deferred[_Result], undo: Callable[[_Result], Deferred[Any] | None] = lambda _: None
) -> Deferred[_Result]:
    """The result of *work*. If this is cancelled, *work* goes on, and *undo* gets its result."""
    waiting: Deferred[_Result] = Deferred()

    def ended(result: _Result | Failure) -> Deferred[Any] | Failure | None:
        if not waiting.called:
            waiting.callback(result)
            return None
        return result if isinstance(result, Failure) else undo(result)

    work.addBoth(ended).addErrback(lambda failure: failure.trap(KvtwistError))
    return waiting
