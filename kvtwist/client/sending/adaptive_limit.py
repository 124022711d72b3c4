"""Learns how much a client may have in flight while nodes lack CPU time. It is pure.

Refusals and slow answers lower the limit, and other answers raise it. Below one, the client pauses
between its attempts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from math import inf
from typing import Final

from kvtwist.client.sending.window import LATENCIES_TO_ANSWER, RESERVE_SECONDS, TIMEOUT_PART
from kvtwist.wire.connection.calls import BUSY_SECONDS
from kvtwist.wire.overload.work_budget import ITERATION_SECONDS

LIMIT_MIN: Final = 1 / 8
"""The lowest limit, at which the client pauses for seven latencies after an attempt. With a higher
floor, many clients together still overload a node."""
PAUSE_SECONDS_MAX: Final = 2.0
"""The longest pause between attempts, before jitter."""
PROMPT_SECONDS_MAX: Final = 0.5
"""An answer within this time is prompt, unless the caller's timeout is short."""
CALM_SECONDS: Final = 5.0
"""The limit doubles in each round trip while answers are prompt, or so long after a refusal."""
PLACE_SECONDS_MIN: Final = 1.5
"""An attempt keeps its place for so long, or for `LATENCIES_TO_ANSWER` if that is longer."""


class AdaptiveLimit:
    """One limit. In its methods, *seconds* is a latency, and *timeout* that of the caller."""

    def __init__(self, places: float, random: Callable[[], float]) -> None:
        self.places = max(1.0, places)
        self._random = random
        self._refused_at = self._paused_until = -inf
        self._latency_seconds = 0.0

    def is_refusing(self, now: float) -> bool:
        """Whether a node has refused something lately."""
        return now < self._refused_at + BUSY_SECONDS

    def refused(self, now: float, seconds: float, timeout: float, shrinks: bool = True) -> None:
        self._refused_at, self._latency_seconds = now, max(seconds, self._latency_seconds)
        if shrinks:
            # A refusal costs one place, but at most half the limit. A larger step would leave the
            # node idle after a burst of refusals, and a smaller step would prolong the overload.
            self._resize(-min(1.0, self.places / 2), now, seconds, timeout)

    def answered(self, now: float, seconds: float, timeout: float, has_waiting: bool) -> None:
        # The estimate falls by at most a quarter for each answer. A faster fall would send calls
        # that have too little time, and a slower fall would shed calls that have enough.
        self._latency_seconds = max(seconds, 0.75 * self._latency_seconds)
        if not has_waiting and self.places >= 1:
            return
        prompt_seconds = min(PROMPT_SECONDS_MAX, TIMEOUT_PART * timeout)
        # A prompt answer adds a place, as does any answer `CALM_SECONDS` after the last refusal.
        # Otherwise the limit moves by quarters of a place: larger steps would make it swing,
        # and smaller steps would adapt slowly. It shrinks from twice the prompt time: a lower
        # threshold costs throughput, and a higher threshold leaves the shrinking to refusals. Below
        # two places, only refusals lower it, so slow answers alone cause no pauses.
        if seconds < prompt_seconds or now > self._refused_at + CALM_SECONDS:
            change = 1.0
        elif seconds > 2 * prompt_seconds and self.places >= 2:  # refusals would be next
            change = -0.25
        else:
            change = 0.25 / max(1.0, self.places)
        self._resize(change, now, seconds, timeout)

    def has_room(self, now: float, starts: Collection[float]) -> bool:
        """Whether another attempt may join those that have begun at *starts*, the oldest first.

        An overdue attempt does not count: it waits for a lock, or its partition is down.
        """
        if now < self._paused_until:
            return False
        seconds = max(PLACE_SECONDS_MIN, LATENCIES_TO_ANSWER * self._latency_seconds)
        taken = len(starts)
        for start in starts:
            if start >= now - seconds:
                break
            taken -= 1
        return taken + 1 <= max(1.0, self.places)

    def reserve_seconds(self, now: float, timeout: float) -> float:
        """Return the time that a call must have left to be worth sending."""
        seconds = min(RESERVE_SECONDS, TIMEOUT_PART * timeout)
        if self.is_refusing(now):
            seconds = max(seconds, LATENCIES_TO_ANSWER * self._latency_seconds)
        # With more than half, calls would be shed after hardly any wait. With less, more calls
        # would be sent too late for a slow answer.
        return min(timeout / 2, seconds)

    def _resize(self, change: float, now: float, seconds: float, timeout: float) -> None:
        self.places = max(LIMIT_MIN, self.places + change)
        if self.places < 1:
            pause = max(seconds, ITERATION_SECONDS) * (1 / self.places - 1)
            # A pause above a third of the timeout would leave a waiting call little time. A lower
            # cap would relieve the node less. The jitter keeps clients from resuming together.
            pause = min(pause, PAUSE_SECONDS_MAX, timeout / 3)
            self._paused_until = now + pause * (0.5 + self._random())
