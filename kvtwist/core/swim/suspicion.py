"""How long a member stays suspect before it is declared dead.

The member uses this time to say that it is alive. A single accuser may be wrong, so the time is
long at first. It gets shorter with each *confirmation*: another member that accuses the same one
because of its own probe.

Source: Lifeguard (arXiv 1707.00788), "Local Health Aware Suspicion". The numbers are those of the
library memberlist.
"""

from __future__ import annotations

from math import log, log10
from typing import Final

TICKS_MIN: Final = 80
"""4 seconds: the shortest time in a small cluster."""
LONGEST_TO_SHORTEST: Final = 6
CONFIRMATIONS_MAX: Final = 2
"""More confirmations change nothing."""


def shortest_ticks(members: int) -> int:
    """Grows with the number of members, because a gossip update needs longer to reach all of
    them."""
    return round(TICKS_MIN * max(1.0, log10(members)))


def expected_confirmations(members: int) -> int:
    """All members but the accuser and the accused can confirm. Two members have nobody else."""
    return max(0, min(CONFIRMATIONS_MAX, members - 2))


def suspicion_ticks(members: int, confirmations: int) -> int:
    """The time from the first suspicion until the member is dead.

    The first confirmation shortens it most. Without any, a cluster of two waits for the longest
    time (W2).
    """
    shortest = shortest_ticks(members)
    longest = LONGEST_TO_SHORTEST * shortest
    expected = expected_confirmations(members)
    if expected == 0:
        return longest
    share = log(min(confirmations, expected) + 1) / log(expected + 1)
    return round(longest - (longest - shortest) * share)
