"""Parses ``kvworker --job-timeout`` into the value that subclasses of the command read."""

from __future__ import annotations

from argparse import Action, ArgumentError, ArgumentParser, Namespace
from typing import Any

from kvtwist.core.units import parse_duration


class _Seconds(float):
    """A number, as in release 0.6.0, that can also be used as the list of texts of 0.7.0."""

    texts: list[str]

    def __getitem__(self, index: int) -> str:
        return self.texts[index]

    def __len__(self) -> int:
        return len(self.texts)

    def __setitem__(self, index: int, text: str) -> None:
        self.texts[index] = text

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(list, name):
            raise AttributeError(name)
        return getattr(self.texts, name)

    def __add__(self, other: Any) -> Any:
        return self._like(other) + other

    def __radd__(self, other: Any) -> Any:
        return other + self._like(other)

    def __eq__(self, other: object) -> bool:
        return bool(self._like(other) == other)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return super().__hash__()

    def _like(self, other: object) -> Any:
        return self.texts if isinstance(other, list) else float(self)


def unwrapped(given: Any) -> Any:
    """Return the option as a plain list or number, with what a subclass has added to it."""
    return given.texts if isinstance(given, _Seconds) else given


class JobTimeout(Action):
    """Stores a number of seconds, or the list of all texts if one of them names a queue."""

    def __call__(
        self, parser: ArgumentParser, namespace: Namespace, text: Any, option: str | None = None
    ) -> None:
        try:
            seconds = _Seconds(parse_duration(text.rpartition("=")[2]))
        except ValueError:
            raise ArgumentError(self, f"invalid duration value: {text!r}") from None
        before = unwrapped(namespace.job_timeout)
        earlier = before if isinstance(before, list) else []
        texts = seconds.texts = [*earlier, text]
        namespace.job_timeout = texts if any("=" in each for each in texts) else seconds
