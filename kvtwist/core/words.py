"""Lists, times and sizes as people write them: "partitions 6 and 9 to 11", "5 s", "12 MB"."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

RANGES_MAX = 8
"""A longer list of partitions becomes their number."""
NAMES_MAX = 8
"""A longer list of nodes is cut."""

FROZEN = (
    "A frozen node does nothing, but its connections stay open. So the others do not notice it at "
    "once."
)
"""What people should know when they freeze a node."""


def joined(words: Sequence[str], conjunction: str = "and") -> str:
    """For example ``a, b and c``."""
    *first, last = words
    return f"{', '.join(first)} {conjunction} {last}" if first else last


def names(nodes: Iterable[str], conjunction: str = "and") -> str:
    """For example ``node-1 and node-2``."""
    ordered = sorted(nodes)
    if len(ordered) > NAMES_MAX:
        left = len(ordered) - NAMES_MAX + 1
        return f"{', '.join(ordered[: NAMES_MAX - 1])} {conjunction} {left} others"
    return joined(ordered, conjunction)


def partitions(numbers: Collection[int]) -> str:
    """For example ``partition 6``, ``partitions 6, 9 to 11 and 13`` or ``85 partitions``."""
    listed = numbers_only(numbers)
    return listed if "partition" in listed else f"{one(numbers, 'partition')} {listed}"


def numbers_only(numbers: Collection[int]) -> str:
    """Like `partitions`, without this word if the numbers are listed."""
    ranges: list[list[int]] = []
    for number in sorted(numbers):
        if ranges and number == ranges[-1][-1] + 1:
            ranges[-1].append(number)
        else:
            ranges.append([number])
    if len(ranges) > RANGES_MAX:
        return f"{len(numbers)} partitions"
    parts: list[str] = []
    for each in ranges:
        parts += [f"{each[0]} to {each[-1]}"] if len(each) > 2 else map(str, each)
    return joined(parts)


def one(things: Collection[object], noun: str) -> str:
    """*noun*, or its plural if there are several things."""
    return noun if len(things) == 1 else f"{noun}s"


def duration(seconds: float) -> str:
    """For example ``0.4 s``, ``5 s`` or ``3 min``."""
    if seconds < 0.95:
        return f"{max(seconds, 0.1):.1f} s"
    if seconds < 120:
        return f"{seconds:.0f} s"
    return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.0f} h"


def size(size_bytes: int) -> str:
    """For example ``900 KB`` or ``12 MB``."""
    if size_bytes < 1_000_000:
        return f"{max(size_bytes // 1000, 1)} KB"
    return f"{size_bytes / 1_000_000:,.0f} MB"


def read_rate(record_us: int) -> str:
    """The rate of a disk that needs so many microseconds for each record."""
    return f"{round(1e6 / record_us):,} records a second"
