"""Puts a bug into running code, and removes it afterwards."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

_ABSENT = object()


class Patch:
    """Replaces attributes, and remembers the old ones."""

    def __init__(self) -> None:
        self._undo: list[Callable[[], None]] = []

    def replace(self, owner: Any, name: str, made: Callable[[Any], Any]) -> None:
        """Replace ``owner.name`` by the result of *made*, which gets the old value."""
        before = owner.__dict__[name]
        setattr(owner, name, made(before))
        self._undo.append(lambda: setattr(owner, name, before))

    def replace_item(self, table: Any, key: Any, made: Callable[[Any], Any]) -> None:
        """The same for an item of a dictionary."""
        before = table[key]
        table[key] = made(before)
        self._undo.append(lambda: table.__setitem__(key, before))

    @property
    def is_planted(self) -> bool:
        """Whether anything is replaced now."""
        return bool(self._undo)

    def undo(self) -> None:
        """Restore everything."""
        while self._undo:
            self._undo.pop()()


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug.

    :ivar plant: puts the bug into the code.
    :ivar what: a description in one line.
    """

    name: str
    what: str
    plant: Callable[[Patch], None]


MUTANTS: dict[str, Mutant] = {}
"""All bugs, by name."""


def mutant(plant: Callable[[Patch], None]) -> Callable[[Patch], None]:
    """Register a function that plants a bug. Its docstring is the description."""
    name = plant.__name__
    assert plant.__doc__ and name not in MUTANTS
    MUTANTS[name] = Mutant(name, " ".join(plant.__doc__.split()), plant)
    return plant


@contextmanager
def planted(name: str | None) -> Iterator[None]:
    """A context in which the code has this bug. ``None`` means no bug."""
    patch = Patch()
    try:
        if name is not None:
            MUTANTS[name].plant(patch)
        yield
    finally:
        patch.undo()


def instead(made: Any) -> Callable[[Any], Any]:
    """For `Patch.replace`: use *made* itself, and ignore the old value."""
    return lambda _: made
