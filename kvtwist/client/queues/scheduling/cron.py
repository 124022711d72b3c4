"""Reads cron expressions, and says what is wrong with an invalid one."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, tzinfo
from functools import partial
from typing import Final

FIELDS: Final = 5
CHARACTERS_MAX: Final = 500
"""Enough to list every value of every field."""
MACROS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}

_FIELD: Final = re.compile(r"(?i)(?:[\d*?]|sun|mon|tue|wed|thu|fri|sat)(?![a-z]{2}).*")
_UP_TO_SUNDAY: Final = re.compile(r"(?i)\b(0*[1-7]|mon|tue|wed|thu|fri|sat)-(?:sun|0+)\b")
"""Sunday is both 0 and 7, but cronsim needs 7 at the end of a range."""


def checked_cron(text: str) -> Callable[[datetime], datetime]:
    """Return the function from a time to the next one of *text*, or raise `ValueError`."""
    from cronsim import CronSimError

    if len(text) > CHARACTERS_MAX:
        raise ValueError(f"a schedule has at most {CHARACTERS_MAX} characters, not {len(text):,}")
    *fields, weekdays, zone = _checked_words(text)
    expression = " ".join([*fields, _UP_TO_SUNDAY.sub(r"\1-7", weekdays)])
    after = partial(_after, expression, _checked_zone(text, zone))
    try:
        after(datetime.fromtimestamp(0, UTC))
    except (CronSimError, ValueError) as error:
        raise ValueError(f"the schedule {text!r} is invalid: {str(error).lower()}") from None
    return after


def cron_warning(text: str) -> str:
    """Return what is unwise about a valid expression, or an empty string."""
    if text.split()[-1] != "localtime":
        return ""
    return (
        "has the time zone localtime, so machines in different zones each add their own jobs. "
        "Name the zone, such as UTC or Europe/Berlin"
    )


def _checked_words(text: str) -> list[str]:
    """Return the five fields and the name of the time zone."""
    words = text.split()
    if setting := next((each for each in words if each.startswith(("TZ=", "CRON_TZ="))), None):
        variable, _, zone = setting.partition("=")
        raise ValueError(
            f"the schedule {text!r} cannot set {variable}. End it with the name of the time zone, "
            f"as in '0 3 * * * {zone or 'UTC'}'"
        )
    if words and words[0].startswith("@"):
        if (fields := MACROS.get(words[0].lower())) is None:
            raise ValueError(f"a schedule has no macro {words[0]!r}, only {', '.join(MACROS)}")
        if len(words) != 2:
            raise ValueError(f"a macro takes one time zone, as in '{words[0]} UTC', not {text!r}")
        return [*fields.split(), words[1]]
    if len(words) > FIELDS and _FIELD.fullmatch(words[FIELDS]):
        raise ValueError(
            f"the schedule {text!r} has a field for seconds or years. Write five fields and a time "
            "zone, as in '0 3 * * * UTC', or an interval as a number of seconds"
        )
    if len(words) != FIELDS + 1:
        raise ValueError(
            f"a cron schedule has five fields and a time zone, as in '0 3 * * * UTC', not {text!r}"
            ". An interval is a number of seconds, or a timedelta"
        )
    return words


def _checked_zone(text: str, name: str) -> tzinfo:
    from zoneinfo import ZoneInfo, available_timezones

    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except KeyError, OSError, ValueError, RecursionError:
        known = {each.lower(): each for each in (*available_timezones(), "UTC")}
    if (spelling := known.get(name.lower(), name)) != name:
        raise ValueError(f"the time zone of {text!r} is case-sensitive: write {spelling}")
    raise ValueError(
        f"the schedule {text!r} does not end with a known time zone, such as UTC or "
        "Europe/Berlin. If the name is right, install the package tzdata"
    )


def _after(expression: str, zone: tzinfo, time: datetime) -> datetime:
    from cronsim import CronSim

    for local in CronSim(expression, time.astimezone(zone)):
        # In the repeated hour of autumn, it first yields times of that hour's first pass.
        if (found := local.astimezone(UTC)) > time:
            return found
    raise ValueError("no day matches it")
