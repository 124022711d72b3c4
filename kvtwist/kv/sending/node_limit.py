"""Limits a client's attempts at one node, while a node of the cluster lacks CPU time.

The windows cannot do that: each keeps two places, so hundreds of clients still send thousands of
requests, and even refusing those would take all the node's time.

1. The limit begins at the attempts in flight. Refusals and slow answers lower it, and other
   answers raise it. Below one, the client pauses between its attempts.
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

from kvtwist.core.state.operations import Get, Increment
from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.kv.sending.request import Outcome, Request
from kvtwist.kv.sending.window import LATENCIES_TO_ANSWER, RESERVE_SECONDS, TIMEOUT_PART
from kvtwist.wire import commands
from kvtwist.wire.connection.budget import ITERATION_SECONDS
from kvtwist.wire.connection.calls import BUSY_SECONDS, BUSY_TEXT, is_busy
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.request_kinds import is_urgent, keys_of
from kvtwist.wire.retry_policy import CONDITION_ERRORS

LIMIT_MIN: Final = 1 / 8
PAUSE_SECONDS_MAX: Final = 2.0
PROMPT_SECONDS_MAX: Final = 0.5
CALM_SECONDS: Final = 5.0
"""The limit doubles in each round trip while answers are prompt, or so long after a refusal."""
SKIPPED_MAX: Final = 32
"""So many requests for a hot key are passed over, which bounds the time of a search."""
LOOK_SECONDS: Final = 0.5
"""All waiting requests are checked so often, and when the time of one is up."""
PLACE_SECONDS_MIN: Final = 1.5
"""An attempt keeps its place for so long, or for `LATENCIES_TO_ANSWER` if that is longer."""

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
        self._refused_at = self._paused_until = self._waited_at = self._next_look_at = -inf
        self._latency_seconds = 0.0
        self._sent_at: dict[Request, float] = {}
        self._waiting: list[Request] = []
        self._urgent: list[Request] = []
        self._is_draining = False
        for request in in_flight:
            if request.on_attempt_end is None:
                request.turn = request.turn or next(_turns)
                self._enter(request, request.sent_at)
        self._short = {*self._sent_at}  # their attempts are too short for a busy node
        self._limit = float(max(1, len(self._sent_at)))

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
        return self._timeouts.seconds() < self._refused_at + BUSY_SECONDS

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
        self._limit, self._paused_until = inf, -inf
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
        now = self._timeouts.seconds()
        seconds = now - self._sent_at.pop(request)
        was_short = request in self._short
        self._short.discard(request)
        if isinstance(outcome, KvtwistError) and is_busy(outcome):
            self._refused_at, self._latency_seconds = now, max(seconds, self._latency_seconds)
            if self._limit > 2 or not was_short:
                self._resize(request, -min(1.0, self._limit / 2), now, seconds)
            self.wait(request)
            return
        if isinstance(outcome, (dict, *CONDITION_ERRORS)):
            self._latency_seconds = max(seconds, 0.75 * self._latency_seconds)
            if self.has_waiting or self._limit < 1:
                self._resize(request, self._step(request, now, seconds), now, seconds)
        if isinstance(outcome, dict | OutcomeUnknown) and self.has_waiting:
            overtaken = [
                each
                for each in self._conflicts_before(request)
                if not each.is_unknown and _overwrite(each, request)
            ]
            for each in self._remove(overtaken.__contains__) if overtaken else ():
                _shed(each)
        self._drain()

    def _step(self, request: Request, now: float, seconds: float) -> float:
        """Return the change of the limit after an answer that has taken *seconds*."""
        prompt_seconds = min(PROMPT_SECONDS_MAX, TIMEOUT_PART * request.allowed_seconds)
        if seconds < prompt_seconds or now > self._refused_at + CALM_SECONDS:
            return 1.0
        if seconds > 2 * prompt_seconds and self._limit >= 2:  # refusals would be next
            return -0.25
        return 0.25 / max(1.0, self._limit)

    def _resize(self, request: Request, change: float, now: float, attempt_seconds: float) -> None:
        self._limit = max(LIMIT_MIN, self._limit + change)
        if self._limit < 1:
            seconds = max(attempt_seconds, ITERATION_SECONDS) * (1 / self._limit - 1)
            seconds = min(seconds, PAUSE_SECONDS_MAX, request.allowed_seconds / 3)
            self._paused_until = now + seconds * (0.5 + self._random())

    def _drain(self) -> None:
        """Sending a request may end it, which frees its place. The running loop sees that."""
        now = self._timeouts.seconds()
        if self._is_draining or now < self._paused_until:
            return
        self._is_draining = True
        try:
            while self._has_room(now) and (request := self._take_next()) is not None:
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

    def _has_room(self, now: float) -> bool:
        """An overdue attempt does not count: it waits for a lock, or its partition is down."""
        seconds = max(PLACE_SECONDS_MIN, LATENCIES_TO_ANSWER * self._latency_seconds)
        taken, long_ago = len(self._sent_at), now - seconds
        for sent_at in self._sent_at.values():
            if sent_at >= long_ago:
                break
            taken -= 1
        return taken + 1 <= max(1.0, self._limit)

    def _release(self, request: Request, now: float) -> None:
        if request.called or request.is_cancelled:
            return
        if self._is_late(request, now):
            _shed(request)
        else:
            self._enter(request, now)
            self._send(request)

    def _is_late(self, request: Request, now: float) -> bool:
        reserve_seconds = min(RESERVE_SECONDS, TIMEOUT_PART * request.allowed_seconds)
        if self.is_refusing:
            reserve_seconds = max(reserve_seconds, LATENCIES_TO_ANSWER * self._latency_seconds)
        seconds = min(request.allowed_seconds / 2, reserve_seconds)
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
