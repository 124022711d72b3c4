"""Finds the members that keep a switch of the layout from succeeding.

A switch needs the report of every holder, and writes pause until the last one
(`kvtwist.core.controller.layout`). So none begins while one holder has a much slower disk than the
others. A holder that blocks for long gives its replica of a shared log to a spare member
(`kvtwist.core.controller.rows`).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from statistics import median_low
from typing import Final

from kvtwist.core.cluster.groups import SHARED
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.layout import SEALED_SECONDS_MAX, is_spreading
from kvtwist.core.controller.seen import Seen
from kvtwist.core.controller.slow_disks import SLOW_FACTOR

SYNC_MS_MAX: Final = 200
"""A holder needs about four syncs to report a seal, and writes should wait for under a second."""
WELL_AFTER_SECONDS: Final = 3.0
"""A member that lags on and off still blocks, unless it keeps up for so long."""


def too_slow(sync_ms: Mapping[str, int]) -> set[str]:
    """The members whose disks would prolong a switch. If most disks are slow, there are none."""
    limit_ms = max(SYNC_MS_MAX, SLOW_FACTOR * median_low([*sync_ms.values()] or [0]))
    return {name for name, each in sync_ms.items() if each >= limit_ms}


class Blockers:
    """For how long each holder of a shared log has kept it from spreading out."""

    def __init__(self) -> None:
        self._late: set[str] = set()  # with their reports of the last seal
        self._spans: dict[str, tuple[float, float]] = {}

    def look(
        self, now: float, topology: Topology, seen: Seen, lagging: Collection[str]
    ) -> dict[str, float]:
        """Returns the seconds by member; nothing if the blockers are no minority.

        :param lagging: the members that do not keep up with the leader of the shared log.
        """
        row = topology.groups[SHARED]
        if not is_spreading(topology) or row.is_under_way:
            self._late, self._spans = set(), {}
            return {}
        if seen.sealed_seconds > SEALED_SECONDS_MAX:
            done = {name for name, each in seen.sealed.items() if each.generation == topology.seal}
            self._late = {*row.members} - done
        self._late -= seen.silent_seconds.keys()
        spans = {
            name: span for name, span in self._spans.items() if now - span[1] < WELL_AFTER_SECONDS
        }
        for name in row.members:
            if name in (*seen.slow, *lagging, *self._late) and not seen.is_silent(name):
                spans[name] = spans.get(name, (now, now))[0], now
        self._spans = spans
        if 2 * len(spans) >= len(row.members):
            return {}
        return {name: last - first for name, (first, last) in spans.items()}
