"""Sends a read of a few keys as one plain request, if they have one leader.

The node queues and tasks of a `kvtwist.client.fanout.scatter.Scatter` cost more than such a read.
So a `PlainRead` makes the first attempt that a `Scatter` would make, and builds none if the answer
has all results. It has no retries or errors of its own: after any other outcome, a `Scatter` takes
over that outcome, the deadline, and the places in the window and in the `CallLimit`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.route import Route
from kvtwist.client.sending.leaders import LeaderGuesses
from kvtwist.client.sending.retries import attempt_seconds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.client.sending.window import Window
from kvtwist.core.ring import partitions_of
from kvtwist.wire.amp.codec import Values

KEYS_MAX: Final = 100
"""The most keys of a plain read, which must fit into one box. A higher limit gains little: the keys
then cost more than the layers of `scatter`."""
KEY_BYTES_MAX: Final = 32 << 10
"""The most bytes in all keys of a plain read. With a higher limit, the request may need more than
one write to a socket."""


def one_leader(leaders: LeaderGuesses, keys: Sequence[bytes]) -> tuple[Route, list[int]] | None:
    """Return the route to the one leader of a few *keys*, and the partition of each key.

    The result is ``None`` unless the log is shared, and no guess for these keys is in doubt. Any
    thread may ask. It is only a guess: an answer alone can prove that a read was atomic.
    """
    known, partitions = leaders.maps.current, leaders.partitions
    if known is None or not known.is_shared or not partitions:
        return None
    if not 0 < len(keys) <= KEYS_MAX or sum(map(len, keys)) > KEY_BYTES_MAX:
        return None
    numbers = partitions_of(keys, len(partitions))
    route = partitions[numbers[0]].route
    for number in {*numbers}:
        partition = partitions[number]
        if partition.route is not route or partition.is_doubtful:
            return None
    return None if route.connection is None else (route, numbers)


def partition_of_fewest(numbers: list[int]) -> int:
    """Return the partition that a ``get_many`` reports to ``on_call``.

    That is the first one with the fewest keys, which `BulkRequest.fill` puts first into a box.
    """
    return min(dict.fromkeys(numbers), key=numbers.count)


class PlainRead:
    """The first attempt of one call. A subclass reads its answer, and begins the `Scatter`.

    :ivar numbers: the partition of each key.
    :ivar seconds: the timeout of the attempt.
    :ivar outcome: the answer or the error, once the attempt has ended.
    """

    route: Route
    numbers: list[int]
    window: Window
    weight: int
    began: float
    seconds: float
    outcome: Any

    def __init__(
        self, runner: RequestRunner, trace: Trace, keys: Sequence[bytes], timeout_seconds: float
    ) -> None:
        self.runner = runner
        self.trace = trace
        self.keys = keys
        self.timeout_seconds = timeout_seconds

    def result_of(self, answer: Values) -> Any:
        """Return the call's result, or ``None`` if this answer is not enough for that."""
        raise NotImplementedError

    def scatter(self, first: PlainRead | None) -> Coroutine[Any, Any, Any]:
        """Make the call with a `Scatter`, which takes over *first* if that was sent."""
        raise NotImplementedError

    def reported_partition(self) -> int:
        """Return the partition that a `Scatter` would report to ``on_call``."""
        return self.numbers[0]

    def send(
        self, command: Any, arguments: Values, weight: int, work_seconds: float
    ) -> Deferred[Any]:
        """Begin the call. One that needs several boxes, or must wait, is left to `scatter`.

        The last three parameters are those that `Scatter.pack` would return.
        """
        runner = self.runner
        found = one_leader(runner.leaders, self.keys)
        if found is None:
            return Deferred.fromCoroutine(self.scatter(None))
        route, numbers = found
        window = runner.windows.for_boxes(
            (route.member or route.address, command.commandName, False)
        )
        began, left_seconds = runner.seconds(), self.timeout_seconds
        deadline = began + left_seconds
        if not (window.try_enter(0) and runner.call_limit.try_enter(self, began, deadline)):
            return Deferred.fromCoroutine(self.scatter(None))
        window.add(weight)
        self.route, self.numbers, self.window = route, numbers, window
        self.weight, self.began = weight, began
        self.seconds = attempt_seconds(0, left_seconds, work_seconds, 0.0, window.pace())
        attempt = runner.call_once(route, command, arguments, deadline, self.seconds, numbers)
        return attempt.addBoth(self._ended)

    def _ended(self, outcome: Any) -> Any:
        """Return the result of a whole answer. Hand over all else, even a cancellation."""
        result = None if isinstance(outcome, Failure) else self.result_of(outcome)
        if result is None:
            self.outcome = outcome
            return Deferred.fromCoroutine(self.scatter(self))
        runner, window = self.runner, self.window
        if runner.links.on_call is not None:
            self.trace.note(1, self.reported_partition(), self.route)
        window.answered(self.began, self.weight, self.route)
        partitions = runner.leaders.partitions
        for number in {*self.numbers}:
            partitions[number].is_doubtful = False
        window.leave(self.weight)
        runner.call_limit.leave(self, True)
        return result
