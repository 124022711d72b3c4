"""The list of invariants. Each is a function that returns what is wrong, or nothing.

Each invariant belongs to one place in a member's work, and is checked there each time. A failure
prints the function's name. Its docstring names the source: "figure 2" and "figure 3" are those of
the paper.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

Check = TypeVar("Check", bound=Callable[..., str | None])


class Violation(AssertionError):
    """An invariant does not hold.

    :ivar invariant: its name.
    """

    def __init__(self, invariant: str, wrong: str) -> None:
        super().__init__(f"{invariant}: {wrong}")
        self.invariant = invariant


PLACES: dict[str, list[Callable[..., str | None]]] = {}
"""The invariants, by the place where they are checked."""


def holds(place: str) -> Callable[[Check], Check]:
    """Check the function at *place*."""

    def register(check: Check) -> Check:
        PLACES.setdefault(place, []).append(check)
        return check

    return register


def ask(checks: list[Callable[..., str | None]], *arguments: Any) -> None:
    """Check all of *checks*.

    :raises Violation: when one of them finds an error.
    """
    for check in checks:
        wrong = check(*arguments)
        if wrong is not None:
            raise Violation(check.__name__, wrong)


def names() -> list[str]:
    """The names of all invariants."""
    return sorted({check.__name__ for checks in PLACES.values() for check in checks})
