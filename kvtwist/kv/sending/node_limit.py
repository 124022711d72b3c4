"""Limits a client's attempts at one node, while that node refuses requests for lack of CPU time.

The windows cannot do that: each keeps two places, so hundreds of clients still send thousands of
requests, and even refusing those would take all the node's time. The limit begins at one attempt.
Answers raise it, and refusals halve it. Below one, the client pauses between its attempts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from kvtwist.errors import Unavailable
from kvtwist.kv.sending.request import Request
from kvtwist.wire.connection.calls import BUSY_TEXT
from kvtwist.wire.connection.timeouts import Timeouts

LIMIT_MIN: Final = 1 / 8
PAUSE_SECONDS_MAX: Final = 2.0
EXTRA_SECONDS: Final = 1.0
"""Each attempt gets so much more time, since a wait at the node costs less than a refusal."""
RESERVE_PART: Final = 0.3
"""With less of its timeout left, a request is sent only to a node that answers promptly again."""
PROMPT_SECONDS: Final = 0.15
CALM_SECONDS: Final = 5.0
"""The limit doubles in each round trip while answers are prompt, or so long after a refusal."""


class NodeLimit:
    """The attempts at one node, and the requests that wait for their turn.

    :param send: makes the attempt of a request that has got a place.
    :param has_moved: whether a request should go to another node by now.
    """

    def __init__(
        self,
        timeouts: Timeouts,
        send: Callable[[Request], None],
        has_moved: Callable[[Request], bool],
        random: Callable[[], float],
    ) -> None:
        self._timeouts = timeouts
        self._send = send
        self._has_moved = has_moved
        self._random = random
        self._limit = 1.0
        self._refused_at = self._paused_until = timeouts.seconds()
        self._sent_at: dict[Request, float] = {}
        self._waiting: deque[Request] = deque()
        self._is_draining = self._is_prompt = False

    def is_needed(self, now: float) -> bool:
        return bool(self._waiting) or now < self._refused_at + 2 * CALM_SECONDS

    def wait(self, request: Request, is_urgent: bool) -> None:
        """Send *request* in its turn, or fail it. `Request.free_place` ends its attempt."""
        if is_urgent:
            self._waiting.appendleft(request)
        else:
            self._waiting.append(request)
        self._timeouts.watch(self)
        self._drain()

    def expire(self, now: float) -> bool:
        """End the waits that are too long or needless. Returns whether others wait (`Timeouts`)."""
        waiting = [each for each in self._waiting if not each.called]
        leaving = {each for each in waiting if _is_late(each, now) or self._has_moved(each)}
        self._waiting = deque([each for each in waiting if each not in leaving])
        for request in waiting:
            if request in leaving:
                self._release(request, now)
        self._drain()
        return bool(self._waiting)

    def close(self) -> None:
        """Let all waiting requests go on, so that they fail like the client's others."""
        self._limit, self._paused_until = float("inf"), float("-inf")
        self._drain()
        self._timeouts.forget(self)

    def _leave(self, request: Request, is_served: bool | None) -> None:
        now, sent_at = self._timeouts.seconds(), self._sent_at.pop(request)
        seconds = now - sent_at
        if is_served is not None:
            self._is_prompt = is_served and seconds < PROMPT_SECONDS
        if is_served and (self._waiting or self._limit < 1):
            is_calm = self._is_prompt or now > self._refused_at + CALM_SECONDS
            self._limit += 1.0 if is_calm else 0.25 / max(1.0, self._limit)
        elif is_served is False and sent_at >= self._refused_at:  # once in a round trip
            self._limit, self._refused_at = max(LIMIT_MIN, self._limit / 2), now
        if self._limit < 1 and is_served is not None:
            pause_seconds = min(PAUSE_SECONDS_MAX, seconds * (1 / self._limit - 1))
            self._paused_until = now + pause_seconds * (0.5 + self._random())
        self._drain()

    def _drain(self) -> None:
        """Sending a request may end it, which frees its place. The running loop sees that."""
        now = self._timeouts.seconds()
        if self._is_draining or now < self._paused_until:
            return
        self._is_draining = True
        try:
            while self._waiting and len(self._sent_at) + 1 <= max(1.0, self._limit):
                self._release(self._waiting.popleft(), now)
        finally:
            self._is_draining = False

    def _release(self, request: Request, now: float) -> None:
        if request.called:
            return
        is_free = self._is_prompt and not self._sent_at
        if _is_late(request, now) and not (request.is_unknown or is_free):
            request.is_out_of_time = True
            request.end(Unavailable(f"the request was not done: {BUSY_TEXT}"))
        else:
            self._sent_at[request] = now
            request.on_attempt_end = self._leave
            self._send(request)


def _is_late(request: Request, now: float) -> bool:
    reserve_seconds = min(RESERVE_PART * request.allowed_seconds, 2 * EXTRA_SECONDS)
    return request.end_seconds - now < reserve_seconds
