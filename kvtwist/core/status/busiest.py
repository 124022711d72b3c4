"""Finds the busiest of any number of callers, keys or partitions, in bounded memory.

In: requests and bytes, each for a name. Out: the names with the most of one of these. The algorithm
is Space-Saving (Metwally et al., 2005), which here evicts half of its counters at once.

Rule 1: a count is never too high. It lacks what the name had before its latest eviction.

Rule 2: a name with more than 1/*capacity* of the total is never missing, and its count lacks at
most that much.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Final, Generic, NamedTuple, TypeVar

ORDERS: Final[Mapping[str, tuple[int, int, int]]] = {
    "requests": (1, 0, 0),
    "bytes": (0, 1, 1),
    "in": (0, 1, 0),
    "out": (0, 0, 1),
}
"""What "busiest" can mean: the weights of requests, bytes in and bytes out."""

Name = TypeVar("Name", bound=Hashable)


class Load(NamedTuple):
    """Counts, or rates. The bytes are those of keys and values, to the node and from it."""

    requests: float = 0
    bytes_in: float = 0
    bytes_out: float = 0

    def weight(self, order: str) -> float:
        return sum(each * factor for each, factor in zip(self, ORDERS[order], strict=True))

    def plus(self, other: Load, factor: float = 1) -> Load:
        return Load(*(mine + factor * theirs for mine, theirs in zip(self, other, strict=True)))


def ranked(loads: Mapping[Name, Load], order: str) -> list[tuple[Name, Load]]:
    """The busiest first."""
    return sorted(loads.items(), key=lambda each: (each[1].weight(order), each[1]), reverse=True)


class HeavyHitters(Generic[Name]):
    """Keeps at most twice *capacity* names.

    :param order: one of `ORDERS`.
    """

    def __init__(self, capacity: int, order: str) -> None:
        self._capacity = capacity
        self._factors = ORDERS[order]
        # Requests, bytes in, bytes out, and the weight that the name may have had before.
        self._rows: dict[Name, list[int]] = {}
        self._evicted_weight_max = 0

    def add(self, name: Name, requests: int, bytes_in: int, bytes_out: int) -> None:
        row = self._rows.get(name)
        if row is not None:
            row[0] += requests
            row[1] += bytes_in
            row[2] += bytes_out
            return
        if len(self._rows) == 2 * self._capacity:
            self._evict()
        self._rows[name] = [requests, bytes_in, bytes_out, self._evicted_weight_max]

    def _evict(self) -> None:
        a, b, c = self._factors
        weights = [a * row[0] + b * row[1] + c * row[2] + row[3] for row in self._rows.values()]
        self._evicted_weight_max = median = sorted(weights)[self._capacity - 1]
        rows = zip(self._rows.items(), weights, strict=True)
        self._rows = {name: row for (name, row), weight in rows if weight > median}

    def loads(self) -> dict[Name, Load]:
        return {name: Load(*row[:3]) for name, row in self._rows.items()}
