"""The workload of ``kvcli bench``, and its results. Pure: time and random numbers are arguments."""

from __future__ import annotations

import math
from array import array
from bisect import bisect
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate
from random import Random

from kvtwist.errors import KvtwistError, NotDone

Random01 = Callable[[], float]
"""Returns a random number of at least 0 and less than 1."""


@dataclass(frozen=True, slots=True)
class Workload:
    """The operations to send.

    :ivar read_share: the share of gets, from 0 to 1. The other operations are puts.
    :ivar keys: the number of keys. A key is *prefix* and a number from 0.
    :ivar zipf_exponent: how uneven the choice of keys is; ``None`` to choose all equally often.
    :ivar seconds: the time limit, or ``None``.
    :ivar count: the limit of operations, or ``None``.
    :ivar seed: the same seed gives the same value, operations and keys, in the same order.
    :ivar prepare: whether to write the missing keys first, if the workload has gets. Own keys
        of another size count as missing.
    """

    read_share: float = 0.5
    in_flight: int = 64
    value_bytes: int = 100
    keys: int = 10_000
    prefix: bytes = b"bench:"
    zipf_exponent: float | None = None
    seconds: float | None = 10.0
    count: int | None = None
    seed: int = 1
    prepare: bool = True

    @property
    def keys_to_prepare(self) -> int:
        """The number of keys to write before the measurement: all or 0."""
        return self.keys if self.prepare and self.read_share > 0 else 0

    @property
    def has_own_keys(self) -> bool:
        """Whether the keys are under ``bench:``, where no application is expected to have any."""
        return self.prefix.startswith(b"bench:")

    def has_key(self, key: bytes) -> bool:
        digits = key[len(self.prefix) :][:20]
        return digits.isdigit() and int(digits) < self.keys and key == self.key(int(digits))

    def key(self, number: int) -> bytes:
        return b"%b%d" % (self.prefix, number)

    def value(self) -> bytes:
        """Return random bytes, which cannot be compressed."""
        return Random(self.seed).randbytes(self.value_bytes)

    def choice(self, random: Random01) -> Callable[[], int]:
        """Return a function that chooses the number of the next key."""
        if self.zipf_exponent is None:
            return uniform(self.keys, random)
        return zipfian(self.keys, self.zipf_exponent, random)


def uniform(size: int, random: Random01) -> Callable[[], int]:
    """Choose numbers below *size*, all equally often."""
    return lambda: int(random() * size)


def zipfian(size: int, exponent: float, random: Random01) -> Callable[[], int]:
    """Choose numbers below *size*: number i in proportion to 1 / (i + 1) ** exponent.

    This is the distribution of YCSB (Cooper et al., "Benchmarking Cloud Serving Systems with YCSB",
    2010), but exact and not approximated. It needs 8 bytes for each number, and one bisection for
    each choice. The popular keys have the lowest numbers; the ring's hash spreads them over the
    partitions.
    """
    weights = (number**-exponent for number in range(1, size + 1))
    cumulative = array("d", accumulate(weights))
    total = cumulative[-1]
    return lambda: bisect(cumulative, random() * total)


class LatencyHistogram:
    """Latencies, as counts in buckets. Each bucket is 2 % wider than the one before.

    It always needs 8 KiB of memory. A percentile is the middle of its bucket, so its error is at
    most 1 %. This holds from 1 us to 1,000 s; other times count in the first or last bucket.

    :ivar count: the number of times.
    :ivar seconds_sum: their exact sum.
    :ivar seconds_max: the exact longest time; 0 if there is none.
    """

    SECONDS_MIN = 1e-6
    SECONDS_MAX = 1e3
    GROWTH = 1.02
    _PER_E = 1 / math.log(GROWTH)
    """Buckets for each factor of e."""
    _LAST = int(math.log(SECONDS_MAX / SECONDS_MIN) * _PER_E)

    def __init__(self) -> None:
        self.count = 0
        self.seconds_sum = 0.0
        self.seconds_max = 0.0
        self._counts = array("q", [0]) * (self._LAST + 1)

    def add(self, seconds: float) -> None:
        self.count += 1
        self.seconds_sum += seconds
        if seconds > self.seconds_max:
            self.seconds_max = seconds
        bucket = 0
        if seconds > self.SECONDS_MIN:
            bucket = int(math.log(seconds / self.SECONDS_MIN) * self._PER_E)
        self._counts[min(bucket, self._LAST)] += 1

    def mean_seconds(self) -> float:
        """Return the exact mean; 0 if there are no times."""
        return self.seconds_sum / self.count if self.count else 0.0

    def percentile_seconds(self, percent: float) -> float:
        """Return the time that *percent* of all times do not exceed (nearest rank); 0 if there are
        none."""
        rank = max(1, math.ceil(self.count * percent / 100))
        for bucket, seen in enumerate(accumulate(self._counts)):
            if seen >= rank:
                middle: float = self.SECONDS_MIN * self.GROWTH ** (bucket + 0.5)
                return min(middle, self.seconds_max)
        return 0.0


@dataclass(slots=True)
class Problem:
    """Operations that failed with the same error.

    :ivar first: the message of the first one, in one line.
    :ivar is_unknown: whether the operations may have been done.
    """

    first: str
    is_unknown: bool
    count: int = 0


class Tally:
    """The results of one kind of operation.

    :ivar started: the number of operations that were sent.
    :ivar latencies: of all operations that were done, also gets of missing keys.
    :ivar not_found: the number of gets of missing keys.
    :ivar problems: the failures, by the name of the error's class.
    """

    def __init__(self, name: str, writes: bool) -> None:
        self.name = name
        self.started = 0
        self.not_found = 0
        self.latencies = LatencyHistogram()
        self.problems: dict[str, Problem] = {}
        self._writes = writes

    @property
    def answered(self) -> int:
        """The number of operations that were done."""
        return self.latencies.count

    @property
    def done(self) -> int:
        """The number of operations that were done, without gets of missing keys."""
        return self.answered - self.not_found

    @property
    def not_done(self) -> int:
        """The number of operations that were certainly not done."""
        return sum(problem.count for problem in self.problems.values() if not problem.is_unknown)

    @property
    def unknown(self) -> int:
        """The number of operations that may or may not have been done."""
        return sum(problem.count for problem in self.problems.values() if problem.is_unknown)

    def failed(self, error: KvtwistError) -> None:
        """Count an operation that ended with *error*. A failed read is never unknown, because it
        changes nothing."""
        is_unknown = self._writes and not isinstance(error, NotDone)
        self._count(type(error).__name__, 1, is_unknown, str(error))

    def abandon(self) -> None:
        """Count the operations that are still in flight. Their answers no longer matter."""
        left = self.started - self.answered - self.not_done - self.unknown
        if left:
            message = "it was interrupted before the answer came"
            self._count("Interrupted", left, self._writes, message)

    def _count(self, name: str, count: int, is_unknown: bool, message: str) -> None:
        if name not in self.problems:
            self.problems[name] = Problem(" ".join(message.split()), is_unknown)
        self.problems[name].count += count
