"""A note has a kind, the true time, a name, and details. Names begin with that of their program."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Any


class Notes(defaultdict[str, list[Any]]):
    """By kind. Those of one task are in order."""

    def __init__(self) -> None:
        super().__init__(list)

    def counts(self) -> Counter[str]:
        return Counter({kind: len(notes) for kind, notes in self.items()})

    def times(self, kind: str) -> dict[str, float]:
        return {name: now for now, name, *_ in self[kind]}


def program_of(name: str) -> str:
    return name.partition(".")[0]
