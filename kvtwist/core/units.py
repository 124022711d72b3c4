"""The one grammar of durations (``90``, ``1h30m``, ``500ms``) and sizes (``32MiB``, ``10MB``).

A number without a unit counts seconds or bytes. Case does not matter, so ``30M`` is 30 minutes and
``10mb`` is 10 megabytes. Zero is valid; the caller checks its own range.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from kvtwist.core.text import excerpt

_LETTERS_MAX: Final = 64
_NUMBER: Final = r"(?:\d+(?:_\d+)*(?:\.\d*)?|\.\d+)(?:e[+-]?\d{1,2})?"
_QUANTITY: Final = re.compile(rf"({_NUMBER}) *([a-z]*) *", re.ASCII)

_MILLISECONDS: Final = {
    name: factor
    for names, factor in (
        ("ms msec millisecond milliseconds", 1),
        ("s sec secs second seconds", 1000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for name in names.split()
}
_BYTES: Final = {"": 1, "b": 1, "byte": 1, "bytes": 1} | {
    prefix + ending: base**power
    for power, prefix in enumerate("kmgtp", 1)
    for ending, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
}


def parse_duration(text: str) -> float:
    """The seconds in *text*: a number, or numbers with falling units (ms, s, m, h, d, w).

    :raises ValueError: with a message of one line.
    """
    quantities = _quantities(text)
    if len(quantities) == 1 and not quantities[0][1]:
        return float(quantities[0][0])
    factors = [_MILLISECONDS.get(unit, 0) for _, unit in quantities]
    if not factors or 0 in factors or factors != sorted(set(factors), reverse=True):
        raise ValueError(
            f"{excerpt(text)} is no duration: write 90 (seconds), 500ms, 30s, 10m, 1h30m or 7d"
        )
    return float(sum(number * _MILLISECONDS[unit] for number, unit in quantities) / Decimal(1000))


def parse_size(text: str) -> int:
    """The bytes in *text*. kB, MB, ... (or k, M, ...) are powers of 1000; KiB, MiB, ... (or Ki,
    Mi, ...) of 1024. A fraction of a unit is rounded down to whole bytes.

    :raises ValueError: with a message of one line.
    """
    quantities = _quantities(text)
    if len(quantities) == 1:
        number, unit = quantities[0]
        factor = _BYTES.get(unit, 0)
        if factor > 1 or (factor == 1 and number == int(number)):
            return int(number * factor)
    raise ValueError(f"{excerpt(text)} is no size: write 4096 (bytes), 64KiB, 32MiB, 1GiB or 10MB")


def _quantities(text: str) -> list[tuple[Decimal, str]]:
    """The numbers in *text*, each with its unit. None at all if it has anything else."""
    rest = text.strip().lower().removeprefix("+")
    quantities: list[tuple[Decimal, str]] = []
    while rest:
        found = _QUANTITY.match(rest) if len(rest) <= _LETTERS_MAX else None
        if found is None:
            return []
        quantities.append((Decimal(found[1]), found[2]))
        rest = rest[found.end() :]
    return quantities
