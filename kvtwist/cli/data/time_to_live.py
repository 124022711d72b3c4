"""Times to live as people write them: ``30s``, ``500ms``, ``2h``, ``never``."""

from __future__ import annotations

import re

import click

_UNITS_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_MS_MAX = 10**15
_FORM = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?)(ms|s|m|h|d)", re.ASCII)


def seconds_of(text: str) -> float | None:
    """The seconds in *text*; ``None`` for ``never``.

    :raises ValueError: when it is no time to live.
    """
    if text == "never":
        return None
    found = _FORM.fullmatch(text)
    if found is not None:
        ms = float(found[1]) * _UNITS_MS[found[2]]
        if 0 < ms <= _MS_MAX:
            return ms / 1000
    raise ValueError(f"{text!r} is no duration: write 500ms, 30s, 10m, 2h, 7d or never")


def time_to_live(_: click.Context, __: click.Parameter, given: str | None) -> float | None:
    """A callback of click, for an option or an argument."""
    try:
        return None if given is None else seconds_of(given)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
