"""Limits a client's attempts at one node, while a node of the cluster lacks CPU time.

The windows cannot do that: each keeps two places, so hundreds of clients still send thousands of
requests, and even refusing those would take all the node's time.

1. The limit begins at the attempts in flight (`kvtwist.client.sending.adaptive_limit`).
2. Requests are sent in the order of their first attempts. Urgent ones pass those for other keys.
3. A refused write is not sent again if it could overwrite a later one in this limit.
4. A request that has too little time left for its answer fails unsent.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable
from itertools import chain, count
from math import inf
from typing import Final

from kvtwist.client.sending.adaptive_limit import CALM_SECONDS, AdaptiveLimit
from kvtwist.client.sending.request import Outcome, Request
from kvtwist.core.state.operations import Get, Increment
from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.wire import commands
from kvtwist.wire.connection.calls import BUSY_TEXT, is_busy
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.request_kinds import is_urgent, keys_of
from kvtwist.wire.retry_policy import CONDITION_ERRORS

SKIPPED_MAX: Final = 32
"""So many requests for a hot key are passed over, which bounds the time of a search."""
LOOK_SECONDS: Final = 0.5
"""All waiting requests are checked so often, and also when a request's time is up."""

_turns = count(1)


class NodeLimit:
    """The attempts at one node, and the requests that wait for their turn.

    :param send: makes the attempt of a request that has got a place.
    :param has_moved: whether a request should go to another node by now.
    :param in_flight: the requests that the node has, in the order in which they were sent.
    """

    def __init__(
        self,
        timeouts: Timeouts,
        send: Callable[[Request], None],
        has_moved: Callable[[Request], bool],
        random: Callable[[], float],
        in_flight: Iterable[Request],
    ) -> None:
        self._timeouts = timeouts
        self._send = send
        self._has_moved = has_moved
        self._random = random
        self._waited_at = self._next_look_at = -inf
        self._sent_at: dict[Request, float] = {}
        self._waiting: list[Request] = []
        self._urgent: list[Request] = []
        self._is_draining = False
        for request in in_flight:
            if request.on_attempt_end is None:
                request.turn = request.turn or next(_turns)
                self._enter(request, request.sent_at)
        self._short = {*self._sent_at}  # their attempts are too short for a busy node
        self._limit = AdaptiveLimit(len(self._sent_at), random)

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting or self._urgent)

    @property
    def is_in_use(self) -> bool:
        """Whether a request has waited lately."""
        return self.has_waiting or self._timeouts.seconds() < self._waited_at + CALM_SECONDS

    @property
    def is_refusing(self) -> bool:
        """Whether the node has refused a request lately."""
        return self._limit.is_refusing(self._timeouts.seconds())

    def wait(self, request: Request) -> None:
        """Send *request* in its turn, or fail it. `Request.free_place` ends its attempt."""
        request.turn = request.turn or next(_turns)
        passes = _goes_first(request) and not self._conflicts_before(request)
        insort(self._urgent if passes else self._waiting, request, key=_turn)
        self._next_look_at = min(self._next_look_at, request.end_seconds)
        self._timeouts.watch(self)
        self._drain()

    def expire(self, now: float) -> bool:
        """End the waits that are too long or needless. Returns whether others wait (`Timeouts`)."""
        if self.has_waiting:
            self._waited_at = now
        if now >= self._next_look_at:
            leaving = self._remove(
                lambda each: each.called or self._is_late(each, now) or self._has_moved(each)
            )
            ends = [each.end_seconds for each in (*self._urgent, *self._waiting)]
            self._next_look_at = min([now + LOOK_SECONDS, *ends])
            for request in leaving:
                self._release(request, now)
        self._drain()
        return self.has_waiting

    def close(self) -> None:
        """Let all waiting requests go on, so that they fail like the client's others."""
        self._limit = AdaptiveLimit(inf, self._random)
        for request in self._remove(lambda _: True):
            self._release(request, self._timeouts.seconds())
        self._timeouts.forget(self)

    def _conflicts_before(self, request: Request) -> list[Request]:
        """Return the waiting writes that *request* must not overtake."""
        return [
            each
            for queue in (self._urgent, self._waiting)
            for each in queue[: bisect_left(queue, request.turn, key=_turn)]
            if _conflict(each, request)
        ]

    def _remove(self, leaves: Callable[[Request], bool]) -> list[Request]:
        leaving = dict.fromkeys(filter(leaves, [*self._urgent, *self._waiting]))
        if leaving:
            self._urgent = [each for each in self._urgent if each not in leaving]
            self._waiting = [each for each in self._waiting if each not in leaving]
        return [*leaving]

    def _enter(self, request: Request, now: float) -> None:
        self._sent_at[request] = now
        request.on_attempt_end = self._leave

    def _leave(self, request: Request, outcome: Outcome) -> None:
        """Free the place of *request*, learn from the *outcome* of its attempt, and send others.

        A refusal for overload lowers the limit, and queues the request again in its old position.
        An answer adapts the limit to its latency. A write that may have been applied fails the
        earlier waiting writes that would overwrite it.
        """
        now = self._timeouts.seconds()
        seconds = now - self._sent_at.pop(request)
        was_short = request in self._short
        self._short.discard(request)
        if isinstance(outcome, KvtwistError) and is_busy(outcome):
            # An attempt from before this limit had too little time for a busy node, so its refusal
            # says little. Such refusals lower the limit only while it is above two. With a smaller
            # threshold, one burst of them would make the client pause. With a larger one, the
            # client would keep overloading the node.
            shrinks = self._limit.places > 2 or not was_short
            self._limit.refused(now, seconds, request.allowed_seconds, shrinks)
            self.wait(request)
            return
        # A dict is an answer. A failed condition also shows that the node has served the request.
        if isinstance(outcome, (dict, *CONDITION_ERRORS)):
            self._limit.answered(now, seconds, request.allowed_seconds, self.has_waiting)
        if isinstance(outcome, dict | OutcomeUnknown) and self.has_waiting:
            # If an earlier write were sent now, it could undo this later write. A write with an
            # unknown outcome stays: it cannot fail as not done, and needs a retry for its result.
            overtaken = [
                each
                for each in self._conflicts_before(request)
                if not each.is_unknown and _overwrite(each, request)
            ]
            for each in self._remove(overtaken.__contains__) if overtaken else ():
                _shed(each)
        self._drain()

    def _drain(self) -> None:
        """Sending a request may end it, which frees its place. The running loop sees that."""
        now = self._timeouts.seconds()
        if self._is_draining:
            return
        self._is_draining = True
        try:
            while self._limit.has_room(now, self._sent_at.values()):
                if (request := self._take_next()) is None:
                    break
                self._release(request, now)
        finally:
            self._is_draining = False

    def _take_next(self) -> Request | None:
        """Remove the first waiting request that cannot change the order of two writes."""
        skipped: list[Request] = []
        for queue in (self._urgent, self._waiting):
            for at, request in enumerate(queue):
                sent = self._sent_at if request.attempts else ()
                later = (each for each in sent if each.turn > request.turn)
                if not any(_conflict(each, request) for each in chain(skipped, later, self._short)):
                    return queue.pop(at)
                skipped.append(request)
                if len(skipped) == SKIPPED_MAX:
                    return None
        return None

    def _release(self, request: Request, now: float) -> None:
        if request.called or request.is_cancelled:
            return
        if self._is_late(request, now):
            _shed(request)
        else:
            self._enter(request, now)
            self._send(request)

    def _is_late(self, request: Request, now: float) -> bool:
        seconds = self._limit.reserve_seconds(now, request.allowed_seconds)
        left_seconds = request.end_seconds - now
        return left_seconds < seconds and (left_seconds <= 0 or not _goes_first(request))


def _turn(request: Request) -> int:
    return request.turn


def _goes_first(request: Request) -> bool:
    is_awaited = request.is_unknown or request.command is commands.OpenSession
    return is_awaited or is_urgent(request.codec.name, request.arguments)


def _conflict(one: Request, other: Request) -> bool:
    """Whether two requests are writes with a common key, perhaps only in a condition."""
    if one.write_attempts is None or other.write_attempts is None:
        return False
    return not keys_of(one.arguments).isdisjoint(keys_of(other.arguments))


def _overwrite(one: Request, other: Request) -> bool:
    """Whether the stored data depend on the order of two requests. Increments commute."""
    ours, theirs = _changes(one), _changes(other)
    return any((key, False) in theirs or (key, not adds) in theirs for key, adds in ours)


def _changes(request: Request) -> set[tuple[bytes, bool]]:
    """Return each key that *request* changes, and whether it does so by an increment."""
    if request.write_attempts is None:
        return set()
    if (given := request.arguments.get("operations")) is None:
        return {(request.key, request.command is commands.Increment)}
    return {(each.key, isinstance(each, Increment)) for each in given if not isinstance(each, Get)}


def _shed(request: Request) -> None:
    request.is_out_of_time = True
    if request.is_unknown:
        request.end(
            OutcomeUnknown(f"the write may or may not have been done: {request.last_error}")
        )
    else:
        request.end(Unavailable(BUSY_TEXT))
