"""Learns how much work a node can begin in one reactor iteration. It is pure.

The measure is the length of the iterations, which slow disks and links do not change. A node
begins more in the next iteration as soon as this one ends, so a small budget never leaves it idle.
"""

from __future__ import annotations

from typing import Final

ITERATION_SECONDS: Final = 0.15
"""The usual target for the length of an iteration. Longer iterations delay heartbeats, and members
that are silent for half a second lose their leaderships."""
ITERATION_SECONDS_MIN: Final = 0.04
"""The shortest target. Short iterations make small batches, which cost more. With a higher floor,
requests with short timeouts would expire before their commit."""
BUDGET_MIN: Final = 4.0
"""The lowest budget. Growth is proportional, so a lower budget recovers more slowly."""
BUDGET_MAX: Final = 4096.0
"""The highest budget, and the first. A higher one lets a burst block the reactor for longer before
anything is measured."""
GROWTH_PER_SECOND: Final = 0.5
"""The part by which the budget grows in a second. The cost of a request shows only after many
iterations, so faster growth would overshoot."""
BURST_MIN: Final = 64.0
"""The budget falls below this only after an iteration that was really too long."""


class Budget:
    """The limit for one iteration.

    :ivar limit: in the cost of small puts.
    """

    def __init__(self) -> None:
        self.limit = BUDGET_MAX
        self._recently_used = 0.0
        self._needed_seconds = ITERATION_SECONDS

    def note_need(self, iteration_seconds: float) -> None:
        """Note how short the iterations must be for a request to end before its timeout."""
        seconds = min(ITERATION_SECONDS, max(ITERATION_SECONDS_MIN, iteration_seconds))
        # A moving average. With a larger factor, one impatient client would set the target for all;
        # with a smaller one, the target would follow a change of the load later.
        self._needed_seconds += 0.1 * (seconds - self._needed_seconds)

    def adapt(self, used: float, seconds: float, read_seconds: float, has_waiting: bool) -> None:
        """Learn from an iteration.

        :param read_seconds: the part of *seconds* in which the node has read from clients.
        """
        # Most of a write's work follows in later iterations, which may admit nothing.
        # A lower factor blames that work on too few requests, and so cuts the budget too far.
        # A higher factor remembers an old burst, and cuts too little.
        self._recently_used = used = max(used, 0.75 * self._recently_used)
        target_seconds = self._needed_seconds if has_waiting else ITERATION_SECONDS
        if has_waiting:  # parsing and refusing must leave time for the admitted requests
            # Reading gets at most half of the target. A larger factor lengthens iterations.
            target_seconds = max(target_seconds, 2 * min(ITERATION_SECONDS, read_seconds))
        ratio = target_seconds / max(seconds, 1e-6)
        growth = 1 + GROWTH_PER_SECOND * max(seconds, ITERATION_SECONDS_MIN)
        if ratio < 1:
            # The square root and the floor of a half damp the cut. A harder cut would let one pause
            # ruin the budget; a softer one needs more long iterations to take effect.
            self.limit = max(BUDGET_MIN, min(self.limit, used) * max(0.5, ratio**0.5))
        elif has_waiting:
            self.limit = min(BUDGET_MAX, self.limit * min(ratio, growth))
        else:
            self.limit = min(BUDGET_MAX, self.limit * growth, max(BURST_MIN, used * ratio))
