"""Parses ``kvworker --job-timeout`` into the value that subclasses of the command read."""

from __future__ import annotations

from argparse import SUPPRESS, Action, ArgumentError, ArgumentParser, Namespace
from contextlib import suppress
from typing import Any

from kvtwist.core.units import parse_duration


class _Seconds(float):
    """A number, as in release 0.6.0, that can also be read as the list of texts of 0.7.0."""

    texts: list[str]

    def __getitem__(self, index: int) -> str:
        return self.texts[index]

    def __len__(self) -> int:
        return len(self.texts)


class JobTimeout(Action):
    """Stores a number of seconds, or the list of all texts if one of them names a queue."""

    def __call__(
        self, parser: ArgumentParser, namespace: Namespace, text: Any, option: str | None = None
    ) -> None:
        try:
            seconds = _Seconds(parse_duration(text.rpartition("=")[2]))
        except ValueError:
            raise ArgumentError(self, f"invalid duration value: {text!r}") from None
        before = namespace.job_timeout
        earlier = before if isinstance(before, list) else getattr(before, "texts", [])
        texts = seconds.texts = [*earlier, text]
        namespace.job_timeout = texts if any("=" in each for each in texts) else seconds


def add_abbreviations(parser: ArgumentParser) -> None:
    """Accept the abbreviations that the other options beginning with ``--job`` make ambiguous."""
    for flag in ("--j", "--jo", "--job", "--job-"):
        with suppress(ArgumentError):  # a subclass has its own option of that name
            parser.add_argument(flag, dest="job_timeout", action=JobTimeout, help=SUPPRESS)
