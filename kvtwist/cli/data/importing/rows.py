"""What the readers of all formats yield, and where they note what an import leaves out."""

from __future__ import annotations

import re
from collections import Counter
from functools import lru_cache
from typing import Any, Final, NamedTuple

from kvtwist.cli.source import bad_input, shown_line
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError

NOTES_MAX: Final = 20
NO_LINE_BREAK: Final = (
    "the last line has no line break, so it may be cut off (if it is whole, add one)"
)


class Row(NamedTuple):
    """One JSON object or member, one row of a table, or one assignment.

    :ivar place: the line number, for messages; in an array also the number of the item.
    :ivar written: its start in the input.
    :ivar format: a choice of ``--format``, if the document around it says so.
    :ivar delimiter: of its table.
    """

    place: str
    fields: list[tuple[str, Any]]
    written: str
    format: str | None = None
    delimiter: str = ""

    def bad(self, cause: str) -> ConfigurationError:
        """The error for this row. It names the key if the start of the row does not show it."""
        key = next((value for name, value in self.fields if plain_name(name[:100]) == "key"), None)
        if isinstance(key, str) and key[:40] not in shown_line(self.written):
            cause = f"key {excerpt(key.encode(errors='replace'), 40)}: {cause}"
        return bad_input(self.place, cause, self.written or None)


@lru_cache(256)
def plain_name(name: str) -> str:
    """The same for ``ttl_seconds``, ``ttlSeconds`` and ``TTL (seconds)``."""
    return re.sub(r"[\W_]", "", name.lower())


class Tally:
    """Findings about an import, each with its first place and its count."""

    def __init__(self) -> None:
        self._places: dict[str, str] = {}
        self._counts: Counter[str] = Counter()

    def add(self, place: int | str, text: str) -> None:
        self._places.setdefault(text, str(place))
        self._counts[text] += 1

    def messages(self) -> dict[str, str]:
        """Return the message for each text."""
        return {
            text: f"line {self._places[text]}{f' and {count - 1:,} more' * (count > 1)}: {text}"
            for text, count in self._counts.items()
        }


class Notes(Tally):
    """Warnings about what an import guesses or leaves out. They are printed at its end.

    :ivar formats: those in which rows were read, as choices of ``--format``.
    :ivar damage: signs that the input is cut off, or has more than data. They are printed before
        the write, and ``--strict`` makes them errors.
    """

    def __init__(self) -> None:
        super().__init__()
        self.formats: list[str] = []
        self.damage = Tally()

    def ignore(self, place: str, what: str) -> None:
        """Note a field that is left out. The input chooses the names, so there is a limit."""
        self._add_limited(place, f"ignored the field {what}", "ignored yet other fields")

    def ignore_flags(self, place: str, key: bytes, why: str) -> None:
        """Note a key that is written without Consul's flags."""
        text = (
            f"ignored Consul's flags of key {excerpt(key, 60)}: {why}. "
            "If it is a lock, delete it, or Consul's clients will refuse it"
        )
        self._add_limited(place, text, "ignored Consul's flags of yet other keys")

    def _add_limited(self, place: str, text: str, if_full: str) -> None:
        is_full = len(self._places) >= NOTES_MAX and text not in self._places
        self.add(place, if_full if is_full else text)

    def lines(self) -> list[str]:
        return [f"warning: {each}" for each in self.messages().values()]
