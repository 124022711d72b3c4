"""Reads the values of options, for ``twistd kvnode`` and the proxies."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import Field, fields
from pathlib import Path
from typing import Any, Final, TypeVar

from kvtwist.core.units import parse_duration, parse_size
from kvtwist.daemon import log

SECONDS_MIN: Final = 0.01
_NUMBER_MAX: Final = 10**18

_Number = TypeVar("_Number", int, float)


def whole_number(option: str, least: int) -> Callable[[str], int]:
    """Return a function that parses the value of *option*."""

    def read(text: str) -> int:
        digits = text.isascii() and text.isdigit() and len(text) <= 18
        if not digits or int(text) < least:
            raise ValueError(f"--{option}={text[:40]} is not a whole number from {least} on")
        return int(text)

    return read


def with_unit(
    option: str, parse: Callable[[str], _Number], least: float
) -> Callable[[str], _Number]:
    """Return a function that parses a value with a unit."""

    def read(text: str) -> _Number:
        try:
            number = parse(text)
        except ValueError as error:
            raise ValueError(f"--{option}={text[:40]}: {error}") from None
        if not least <= number < _NUMBER_MAX:
            raise ValueError(f"--{option}={text[:40]} is not from {least} to below 10^18")
        return number

    return read


def _whole_seconds(text: str) -> int:
    seconds = parse_duration(text)
    if not seconds.is_integer():
        raise ValueError("give whole seconds")
    return int(seconds)


def _limit(setting: Field[Any]) -> Callable[[str], float]:
    """The name of a limit has its unit."""
    option, least = _option(setting), 1 if setting.default else 0
    if isinstance(setting.default, float):
        return with_unit(option, parse_duration, SECONDS_MIN)
    if "bytes" in option:
        return with_unit(option, parse_size, least)
    if "seconds" in option:
        return with_unit(option, _whole_seconds, least)
    return whole_number(option, least)


def _option(setting: Field[Any]) -> str:
    return setting.name.replace("_", "-")


def limit_parameters(limits: Any) -> list[list[Any]]:
    """An option for each field of the dataclass *limits*, whose ``meaning`` is the help text."""
    return [
        [_option(each), None, each.default, each.metadata["meaning"], _limit(each)]
        for each in fields(limits)
    ]


def limit_values(limits: Any, values: Mapping[str, Any]) -> dict[str, Any]:
    """The fields of *limits*, from the values of those options."""
    return {each.name: values[_option(each)] for each in fields(limits)}


def read_path(text: str) -> Path:
    """No shell expands the ``~`` in ``--data-dir=~/d``. A path that exists as written stays."""
    if not text:
        raise ValueError("a path is empty: give a file, or leave the option out")
    return Path(text if os.path.exists(text) else os.path.expanduser(text))


def _form(text: str) -> str:
    if text not in log.FORMS:
        raise ValueError(f"--log={text[:40]} is not possible: use {', '.join(log.FORMS)}")
    return text


CONFIG_PARAMETER: Final[list[Any]] = [
    "config",
    None,
    None,
    "A TOML file with any of these options, without their dashes in front.",
]
LOG_PARAMETER: Final[list[Any]] = [
    "log",
    None,
    None,
    "The log format: text, json, or journal, with levels for systemd's journal. "
    "[default: text, or journal if systemd has started the process]",
    _form,
]
