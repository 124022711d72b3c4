"""Asks for the revisions at which watches begin.

A revision belongs to a partition, not to a prefix. So watches that begin together share a request.
Each shares only one that is sent after it has begun, so it sees no earlier change.

One request is under way for the same partitions. It follows the long polls of the watches before,
so thousands of watches begin at the pace of the node, and other requests get through.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.route import Route
from kvtwist.errors import Overloaded, Unavailable
from kvtwist.wire.amp.codec import Values

SHARERS_MAX: Final = 64
"""So many watches share one request for their revisions. With more, their long polls reach the node
in larger bursts, which delay other requests."""

_Key: TypeAlias = tuple[Route, tuple[int, ...]]


class _Start(NamedTuple):
    answer: Deferred[Values]
    arguments: Values
    seconds: float


class WatchStarts:
    """:param ask: sends a `Watch` to a node. Its last argument is the timeout in seconds."""

    def __init__(self, ask: Callable[[Route, Values, float], Deferred[Values]]) -> None:
        self._ask = ask
        self._queues: dict[_Key, deque[_Start]] = {}

    def ask(self, route: Route, arguments: Values, seconds: float) -> Deferred[Values]:
        start, key = _Start(Deferred(), arguments, seconds), (route, tuple(arguments["watched"]))
        if key in self._queues:
            self._queues[key].append(start)
        else:
            self._queues[key] = deque([start])
            self._send(key)
        return start.answer

    def _send(self, key: _Key) -> None:
        queue, sharers = self._queues[key], list[_Start]()
        while queue and len(sharers) < SHARERS_MAX:
            if not (start := queue.popleft()).answer.called:  # it is called if it was cancelled
                sharers.append(start)
        if sharers:
            asking = self._ask(key[0], sharers[0].arguments, sharers[0].seconds)
            asking.addBoth(self._answered, key, sharers)
        else:
            del self._queues[key]

    def _answered(self, result: Any, key: _Key, sharers: list[_Start]) -> None:
        queue = self._queues[key]
        if isinstance(result, Failure) and result.check(Unavailable):
            sharers += queue  # each would wait for the same node in vain
            queue.clear()
        elif isinstance(result, Failure) and not result.check(Overloaded):
            queue.extendleft(reversed(sharers[1:]))  # it may be about the prefix of the first
            del sharers[1:]
        for start in sharers:
            if not start.answer.called:
                start.answer.callback(result)
        self._send(key)
