"""Says how much a timeout must grow for a distant node."""

from __future__ import annotations

from typing import Final

from kvtwist.wire.link.link import Link

ROUND_TRIPS: Final = 2
"""An answer can need a second round trip while TCP's congestion window is small."""


def transit_seconds(*links: Link) -> float:
    """The time that a request and its answer may spend on the slowest of *links*.

    The fastest recent ping counts, so a node that stalls does not seem distant.
    """
    trips = (each.idle_round_trip() for each in links)
    return ROUND_TRIPS * max(trips, default=0.0)
