"""The version floor: where the versions of a restored cluster begin.

The old cluster went on after its backup, and so did every cluster that was restored from the same
file. The file cannot say how far they got, but a clock can bound it. A restored cluster begins at
the time of its restore in microseconds, and no partition makes a million changes a second. So a
partition's revision stays behind the clock, and the next restore begins above it.

Each founder is restored on its own, yet all replicas need the same revision. So a restored
directory carries its floor in its identity: the time of its restore, and then that of its first
start. The founders agree on all identities when they bootstrap, and each takes the highest floor.
That time also gives the age of the backup, which is subtracted from all TTLs::

    identity = random (10 hexadecimal digits)  floor (14)  mark (8)
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvtwist.errors import ConfigurationError

FLOOR_MAX: Final = 1 << 52
"""The year 2112. It leaves as many versions again that are exact in JSON."""

_MARK: Final = "f100f100"
_FLOOR: Final = slice(10, 24)


def with_floor(identity: str, floor: int) -> str:
    """Put *floor* into a random identity.

    :raises ConfigurationError: the floor is out of range.
    """
    return f"{identity[: _FLOOR.start]}{checked_floor(floor):014x}{_MARK}"


def checked_floor(floor: int) -> int:
    """:raises ConfigurationError: the floor is out of range."""
    if not 0 < floor <= FLOOR_MAX:
        raise ConfigurationError(
            f"versions cannot begin at {floor}, only from 1 to {FLOOR_MAX}: check this machine's "
            "clock, or --versions-above"
        )
    return floor


def floor_of(identities: Iterable[str]) -> int:
    """The highest floor in these identities; 0 if none has one, as after a restore by 0.1.0."""
    return max(map(_floor_in, identities), default=0)


def _floor_in(identity: str) -> int:
    digits = identity[_FLOOR]
    if identity[_FLOOR.stop :] != _MARK or digits.strip("0123456789abcdef"):
        return 0
    floor = int(digits, 16)
    return floor if floor <= FLOOR_MAX else 0
