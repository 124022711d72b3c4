"""The workload. All peers get the same keys, values and numbers of requests in flight."""

from __future__ import annotations

import random
from dataclasses import dataclass
from itertools import product

KEYS = 10_000
KEYS_PER_BATCH = 100
OPERATIONS = ("put", "get")
_SEED = 20240229


def keys() -> list[bytes]:
    """Return the keys in a random order, which is the same in every run.

    They are the keys that ``redis-benchmark -r 10000`` uses.
    """
    names = [b"key:%012d" % number for number in range(KEYS)]
    random.Random(_SEED).shuffle(names)
    return names


@dataclass(frozen=True, slots=True)
class Cell:
    """One row of the table: an operation under a certain load.

    :ivar operation: ``put`` or ``get``.
    :ivar in_flight: the number of requests in flight.
    """

    value_bytes: int
    in_flight: int
    operation: str

    @property
    def batches_in_flight(self) -> int:
        """The number of calls with `KEYS_PER_BATCH` keys that are in flight instead: 1, 4 or 16.

        A single call waits for the slowest node. With very many calls, most of the time would be
        spent in a queue.
        """
        return max(1, self.in_flight // 16)


@dataclass(frozen=True, slots=True)
class Plan:
    """How long to measure.

    :ivar rounds: how often each cell is measured for each peer; the median counts.
    :ivar seconds: the length of each measurement.
    :ivar warm_up_rounds: additional rounds before, which do not count.
    """

    rounds: int
    seconds: float
    warm_up_rounds: int = 0
    value_bytes: tuple[int, ...] = (16, 100, 10_000)
    in_flight: tuple[int, ...] = (1, 64, 256)

    def cells(self, value_bytes: int) -> list[Cell]:
        """Return all cells with values of this size, in order."""
        return [Cell(value_bytes, *rest) for rest in product(self.in_flight, OPERATIONS)]


FULL = Plan(rounds=5, seconds=0.7)
QUICK = Plan(rounds=3, seconds=0.25, value_bytes=(100,))


@dataclass(frozen=True, slots=True)
class Sample:
    """The result of one measurement.

    :ivar operations: the number of keys that were put or got.
    :ivar seconds: from the first request to the last answer.
    :ivar failed: the number of keys whose request failed; ``operations`` does not include them.
    :ivar error: the last error.
    :ivar p50_ms: the median latency; 0 if it was not measured.
    :ivar p99_ms: the 99th percentile of the latencies.
    :ivar servers_cpu_us: processor time of all servers for each operation.
    :ivar client_cpu_us: processor time of the load generator for each operation.
    """

    operations: int
    seconds: float
    failed: int = 0
    error: str = ""
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    servers_cpu_us: float = 0.0
    client_cpu_us: float = 0.0

    @property
    def per_second(self) -> float:
        return self.operations / self.seconds


def quantile_ms(latencies: list[float], share: float) -> float:
    """Return the latency that this *share* of all latencies does not exceed, in ms; 0 if there are
    none.

    :param latencies: in seconds, sorted.
    """
    at = min(int(len(latencies) * share), len(latencies) - 1)
    return latencies[at] * 1000 if latencies else 0.0
