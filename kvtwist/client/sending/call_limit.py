"""Limits a client's calls for many keys, from the time that a node refuses one for lack of CPU.

Such a call needs several nodes. If its requests waited for each node on their own, each node would
serve other calls, and none would be complete. So the whole call waits, or fails unsent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from twisted.internet.defer import Deferred

from kvtwist.client.connections.links import Links
from kvtwist.client.sending.adaptive_limit import AdaptiveLimit
from kvtwist.client.sending.outages import Outages
from kvtwist.errors import Unavailable
from kvtwist.wire.connection.calls import BUSY_EXTRA_SECONDS, BUSY_TEXT


class CallLimit:
    """The running calls, and those that wait for their turn."""

    def __init__(self, links: Links, outages: Outages, random: Callable[[], float]) -> None:
        self._outages = outages
        self._links = links
        self._timeouts = links.timeouts
        self._random = random
        self._limit: AdaptiveLimit | None = None
        self._began: dict[object, float] = {}
        self._timeout: dict[object, float] = {}  # of the running calls that no node has refused
        self._waiting: deque[tuple[object, float, float, Deferred[None]]] = deque()
        self._is_draining = False

    @property
    def is_refusing(self) -> bool:
        """Whether a node has refused a call lately."""
        return self._limit is not None and self._limit.is_refusing(self._timeouts.seconds())

    def try_enter(self, call: object, began: float, deadline: float) -> bool:
        """Take a place, which *call* must `leave`, if there is no limit now."""
        if self._waiting or self.is_refusing:
            return False
        now = self._timeouts.seconds()
        self._limit, self._began[call], self._timeout[call] = None, now, deadline - began
        return True

    async def enter(self, call: object, began: float, deadline: float) -> None:
        """Wait for a place, which *call* must `leave`.

        :raises Unavailable: if too little time is left by then, or the client is closed.
        """
        if self.try_enter(call, began, deadline):
            return
        if self._links.is_stopped:  # after a fork, no timer would end the wait
            raise Unavailable(self._links.why_stopped)
        turn: Deferred[None] = Deferred()
        self._waiting.append((call, deadline, deadline - began, turn))
        self._timeouts.watch(self)
        self._drain()
        await turn

    def hand_over(self, call: object, successor: object) -> None:
        """Give the place of *call* to *successor*."""
        self._began[successor] = self._began.pop(call)
        self._timeout[successor] = self._timeout.pop(call)

    def note_refusal(self, call: object) -> None:
        """Lower the limit, once for each call."""
        if (timeout := self._timeout.pop(call, None)) is not None:
            now = self._timeouts.seconds()
            self._limit = self._limit or AdaptiveLimit(len(self._began), self._random)
            self._limit.refused(now, min(BUSY_EXTRA_SECONDS, now - self._began[call]), timeout)

    def leave(self, call: object, has_succeeded: bool) -> None:
        began, timeout = self._began.pop(call, None), self._timeout.pop(call, None)
        if self._limit is None or began is None:
            return
        if has_succeeded and timeout is not None:
            now = self._timeouts.seconds()
            seconds = min(BUSY_EXTRA_SECONDS, now - began)  # a large call is slow by itself
            self._limit.answered(now, seconds, timeout, bool(self._waiting))
        self._drain()

    def leave_if_down(self, call: object, numbers: Iterable[int]) -> None:
        """Free the place of *call* if one of these partitions is down, so that others go on."""
        if self._limit is not None and self._outages.lacks_quorum(numbers):
            self.leave(call, False)

    def expire(self, now: float) -> bool:
        """End the waits that are too long. Returns whether others wait (`Timeouts`)."""
        for *_, turn in [each for each in self._waiting if each[1] <= now]:
            if not turn.called:
                turn.errback(Unavailable(BUSY_TEXT))
        self._drain()
        return bool(self._waiting)

    def close(self, why: str) -> None:
        """Fail all waiting calls at once."""
        waiting, self._waiting, self._limit = self._waiting, deque(), None
        for *_, turn in waiting:
            if not turn.called:
                turn.errback(Unavailable(why))
        self._timeouts.forget(self)

    def _drain(self) -> None:
        """Admit the waiting calls in the order of their arrival, until the limit has no room.

        A call that has ended is dropped, and a call with too little time left for an answer fails
        unsent. Neither needs a place, so both leave the queue even if the limit is full.
        """
        # An admitted call can end at once, and call this method again. The running loop goes on.
        if self._is_draining:
            return
        self._is_draining, now = True, self._timeouts.seconds()
        # Stopping ends the running calls, which frees places. Admit nobody: `close` fails the rest.
        while self._waiting and not self._links.is_stopped:
            limit, (call, deadline, timeout, turn) = self._limit, self._waiting[0]
            # There is no limit unless a node has refused a call lately. Without one, admit all.
            is_late = limit is not None and deadline - now < limit.reserve_seconds(now, timeout)
            if not (is_late or turn.called):
                if limit is not None and not limit.has_room(now, self._began.values()):
                    break
                self._began[call], self._timeout[call] = now, timeout
            # Update the queue before the call resumes, because its code runs at once.
            self._waiting.popleft()
            if is_late and not turn.called:
                turn.errback(Unavailable(BUSY_TEXT))
            elif not turn.called:
                turn.callback(None)
        self._is_draining = False
