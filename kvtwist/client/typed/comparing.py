"""Pairs the parts of two objects, and names those that differ."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

MISSING: Final = object()
"""In the place of a part that only the other object has."""
Path = tuple[object, ...]


class Difference(NamedTuple):
    """Two parts at the same *path* of two objects."""

    path: Path
    one: Any
    other: Any
    is_reordering: bool = False
    """Whether they have the same distinct elements in another order."""
    siblings: Iterable[object] = ()
    """The parts of the object that contains *one*."""

    @property
    def field(self) -> str:
        return field_name(self.path)


def field_name(path: Path) -> str:
    """For example ``the field lines.0.price``."""
    return f"the field {'.'.join(map(str, path))}" if path else "the value"


def are_equal(one: object, other: object) -> bool:
    """As ``==``, but NaN equals itself, and objects that cannot be compared are unequal."""
    try:
        return bool(one == other or (one != one and other != other))
    except Exception:
        return False


def differences(
    one: object, other: object, are_same: Callable[[Any, Any], bool] = are_equal
) -> Iterator[Difference]:
    """Yield the parts that are not the same, each before its own parts."""
    pending: list[Any] = [] if are_same(one, other) else [((), one, other, ())]
    seen: dict[tuple[int, int], object] = {}  # an unstored field can lead back to a parent
    while pending:
        path, one, other, siblings = pending.pop()
        if (id(one), id(other)) in seen:
            continue
        reordered = _in_order_of(one, other)
        yield Difference(path, one, other, bool(reordered), siblings)
        if (ones := parts(one)) is not None:
            seen[id(one), id(other)] = one, other  # so that no other object gets their ids
            others = parts(reordered or other) or {}
            for name in reversed({**ones, **others}):
                pair = ones.get(name, MISSING), others.get(name, MISSING)
                if not are_same(*pair):
                    pending.append(((*path, name), *pair, ones.values()))


def changes(one: object, other: object) -> dict[Path, Difference]:
    """Return the parts that differ themselves, and not only in their own parts."""
    return {each.path: each for each in differences(one, other, _are_same) if _is_change(each)}


def _are_same(one: object, other: object) -> bool:
    """A record's own ``__eq__`` may ignore fields, so its fields are compared instead."""
    return one is other or (
        isinstance(one, str | float | int | set | frozenset) and are_equal(one, other)
    )


def _is_change(each: Difference) -> bool:
    ones, others = parts(each.one), parts(each.other)
    if ones is None or others is None:
        return not are_equal(each.one, each.other)
    return each.is_reordering or len(ones) != len(others)


def _in_order_of(one: object, other: object) -> list[object]:
    """Return the elements of *other* in the order of *one*, if it is a reordering."""
    if (
        isinstance(one, list | tuple)
        and isinstance(other, list | tuple)
        and not are_equal(one, other)
    ):
        ones, others = _distinct(one), _distinct(other)
        if (
            len(one) == len(ones) == len(other)
            and ones.keys() == others.keys()
            and [*ones] != [*others]
        ):
            return [others[key] for key in ones]
    return []


def _distinct(elements: Iterable[object]) -> dict[object, object]:
    try:
        return {each: each for each in elements}
    except TypeError:
        return {repr(each): each for each in elements}


def is_model(value: object) -> bool:
    """Whether *value* is an instance of a pydantic model."""
    return hasattr(type(value), "model_extra")


def parts(value: Any) -> Mapping[Any, object] | None:
    """Return the fields or elements by name or position; ``None`` for a value without parts."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    if isinstance(value, set | frozenset):
        return dict(enumerate(sorted(value, key=repr)))
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name, MISSING) for each in dataclasses.fields(value)}
    if is_model(value):
        return {**vars(value), **(value.model_extra or {})}
    cls: Any = type(value)
    lacks_equality = cls.__eq__ is object.__eq__ and not isinstance(value, Enum)
    return vars(value) if lacks_equality and hasattr(value, "__dict__") else None
