"""Work that several requests need at the same time is done once."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

_Result = TypeVar("_Result")


class SingleFlight(Generic[_Result]):
    """The work that is under way, by name."""

    def __init__(self) -> None:
        self._waiting: dict[Hashable, list[Deferred[_Result]]] = {}

    def run(
        self, name: Hashable, work: Callable[[], Coroutine[Any, Any, _Result]]
    ) -> Deferred[_Result]:
        """The result of *work*, or of the work with this name that has begun already. Cancelling it
        does not end the work."""
        result: Deferred[_Result] = Deferred()
        if name in self._waiting:
            self._waiting[name].append(result)
        else:
            self._waiting[name] = [result]
            Deferred.fromCoroutine(work()).addBoth(self._done, name)
        return result

    def _done(self, result: _Result | Failure, name: Hashable) -> None:
        for waiting in self._waiting.pop(name):
            waiting.callback(result)  # a Failure, too: it becomes the error
