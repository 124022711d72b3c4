"""Durations and sizes as types of options and arguments. `kvtwist.core.units` has the grammar."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import click

from kvtwist.core.text import excerpt
from kvtwist.core.units import parse_duration, parse_size

SECONDS_MAX: Final = 10**12


def positive_seconds(text: str) -> float:
    """:raises ValueError: unless *text* is a duration above zero."""
    seconds = parse_duration(text)
    if seconds == 0:
        raise ValueError(f"{excerpt(text)} is no duration above 0")
    return seconds


def whole_seconds(text: str) -> int:
    """:raises ValueError: unless *text* is a duration of 1, 2, 3, ... seconds."""
    seconds = positive_seconds(text)
    if not seconds.is_integer():
        raise ValueError(f"{excerpt(text)} is no duration in whole seconds")
    return int(seconds)


def ttl_seconds(text: str) -> float | None:
    """``None`` for ``never``.

    :raises ValueError: unless *text* is a time to live.
    """
    if text.strip().lower() == "never":
        return None
    return _limited(text, positive_seconds(text))


def _limited(text: str, seconds: float) -> float:
    if seconds > SECONDS_MAX:
        raise ValueError(f"{excerpt(text)} is no duration of at most {SECONDS_MAX:,} seconds")
    return seconds


def _wait_seconds(text: str) -> float | None:
    is_zero = text.strip().lower() != "never" and parse_duration(text) == 0
    return 0.0 if is_zero else ttl_seconds(text)


def _delay_seconds(text: str) -> float:
    return _limited(text, parse_duration(text))


def _days(text: str) -> int:
    """Here a number without a unit counts days."""
    days = positive_seconds(text if text[-1:].isalpha() else f"{text}d") / 86_400
    if not days.is_integer():
        raise ValueError(f"{excerpt(text)} is no duration in whole days")
    return int(days)


def _quantity(name: str, parse: Callable[[str], Any]) -> Any:
    def convert(given: object) -> Any:
        try:
            return parse(str(given))
        except ValueError as error:
            raise click.BadParameter(str(error)) from error

    convert.__name__ = name  # the metavar
    return click.types.FuncParamType(convert)


def size_between(least: int, most: int) -> Any:
    """The type of a size in bytes."""

    def parse(text: str) -> int:
        size = parse_size(text)
        if not least <= size <= most:
            raise ValueError(f"{excerpt(text)} is not in the range {least:,} to {most:,} bytes")
        return size

    return _quantity("size", parse)


DURATION: Final = _quantity("time", positive_seconds)
TIME_TO_LIVE: Final = _quantity("time", ttl_seconds)
DELAY: Final = _quantity("time", _delay_seconds)
TIME_TO_WAIT: Final = _quantity("time", _wait_seconds)
WHOLE_SECONDS: Final = _quantity("time", whole_seconds)
DAYS: Final = _quantity("days", _days)
