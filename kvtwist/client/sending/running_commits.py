"""Makes new writes wait for a shared commit that still has the write of a call which has ended.

A commit goes on for its other calls when one is cancelled or times out. If it ends without an
answer too, `kvtwist.client.sending.abandoned_writes` takes over.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IReactorTime

from kvtwist.errors import NotSent


class RunningCommits:
    """One client's shared commits that have outlived a call.

    :ivar keys: by the request of each, the keys of its calls that have ended.
    """

    def __init__(self, reactor: IReactorTime) -> None:
        self._reactor = reactor
        self.keys: dict[Deferred[Any], set[bytes]] = {}
        self._waits: dict[Deferred[None], set[Deferred[Any]]] = {}

    def add(self, request: Deferred[Any] | None, keys: Iterable[bytes]) -> None:
        """Note that a call which writes *keys* ends now, if the *request* of its commit goes on."""
        if request is not None and not request.called:
            if request not in self.keys:
                request.addBoth(self._ended, request)
            self.keys.setdefault(request, set()).update(keys)

    def writing(self, keys: Collection[bytes]) -> set[Deferred[Any]]:
        """Return the requests that write any of *keys* for a call that has ended."""
        return {each for each, written in self.keys.items() if not written.isdisjoint(keys)}

    def wait(self, keys: Collection[bytes], seconds: float) -> Deferred[None]:
        """Wait for the present commits with any of *keys*. Later ones could wait for this write.

        :raises NotSent: after *seconds*.
        """
        if not (requests := self.writing(keys)):
            return succeed(None)
        waiting: Deferred[None] = Deferred(self._waits.__delitem__)
        self._waits[waiting] = requests
        return waiting.addTimeout(max(0.0, seconds), self._reactor, _time_out)

    def _ended(self, result: object, request: Deferred[Any]) -> object:
        del self.keys[request]
        for waiting, requests in [*self._waits.items()]:
            requests.discard(request)
            if not requests and self._waits.pop(waiting, None) is not None:
                waiting.callback(None)
        return result


def _time_out(_: object, seconds: float) -> None:
    raise NotSent("the write was not sent, because an earlier write of its key has no answer yet")
