"""Counts durations in a few buckets, as Prometheus does.

It is small enough to travel in the status of a node. `kvtwist.cli.bench.workload` has a more exact
one, which needs a thousand times the memory.

This module is not compiled: with a constant tuple of floats, mypyc 2.4 makes a module that cannot
be imported.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

BOUNDS_SECONDS: Final = (
    0.001,
    0.002,
    0.005,
    0.01,
    0.02,
    0.05,
    0.1,
    0.2,
    0.5,
    1.0,
    2.0,
    5.0,
    10.0,
)
"""The upper bounds of all buckets but the last, which has no bound."""
BUCKET_COUNT: Final = len(BOUNDS_SECONDS) + 1


class Histogram:
    """How many durations were in which bucket.

    :ivar counts: one for each bucket.
    """

    def __init__(self) -> None:
        self.counts = [0] * BUCKET_COUNT
        self.sum_seconds = 0.0

    def add(self, seconds: float) -> None:
        self.counts[bisect_left(BOUNDS_SECONDS, seconds)] += 1
        self.sum_seconds += seconds


def percentile_seconds(counts: Sequence[int], percent: float) -> float:
    """About the time that *percent* of all durations do not exceed; 0 if there are none.

    Within a bucket the durations count as evenly spread.

    :param counts: one for each bucket, as in `Histogram.counts`.
    """
    rank = sum(counts) * percent / 100
    if not rank:
        return 0.0
    bounds = (0.0, *BOUNDS_SECONDS, BOUNDS_SECONDS[-1])
    for bucket, seen in enumerate(accumulate(counts)):
        if seen >= rank:
            part = 1 - (seen - rank) / counts[bucket]
            return bounds[bucket] + part * (bounds[bucket + 1] - bounds[bucket])
    return bounds[-1]
