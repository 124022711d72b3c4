"""Compares an object with the one that is read from its JSON, and names the field that differs."""

from __future__ import annotations

import dataclasses
import math
from collections import deque
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple

MISSING: Final = object()
"""In the place of a part that only the other object has."""


class Difference(NamedTuple):
    """Two unequal parts at the same *path* of two objects."""

    path: tuple[object, ...]
    one: object
    other: object

    @property
    def field(self) -> str:
        return field_name(self.path)


def field_name(path: tuple[object, ...]) -> str:
    """For example ``the field lines.0.price``."""
    return f"the field {'.'.join(map(str, path))}" if path else "the value"


def _differences(one: object, other: object, path: tuple[object, ...] = ()) -> Iterator[Difference]:
    """The unequal parts of *one*, each before its own parts. A missing part has no parts."""
    if are_equal(one, other):
        return
    yield Difference(path, one, other)
    others = _parts(other) or {}
    for name, part in (_parts(one) or {}).items():
        yield from _differences(part, others.get(name, MISSING), (*path, name))


def first_change(one: object, other: object, path: tuple[object, ...] = ()) -> Difference | None:
    """The first innermost part that differs. A record's own ``__eq__`` may ignore fields, or be
    missing, so its fields are compared instead."""
    if one is other:
        return None
    ones, others = _parts(one), _parts(other)
    if ones is None or others is None or isinstance(one, set | frozenset):
        return None if are_equal(one, other) else Difference(path, one, other)
    for name in {**ones, **others}:
        parts = ones.get(name, MISSING), others.get(name, MISSING)
        if change := first_change(*parts, (*path, name)):
            return change
    return None


def wrong_class(written: object, read: object) -> str:
    """Describe a record that is read as one of an unrelated class; empty if there is none."""
    for each in _differences(written, read):
        given, wanted = _record_class(each.one), _record_class(each.other)
        if given and wanted and not _are_related(given, wanted):
            return f"{each.field} has the class {given.__name__}, not {wanted.__name__}"
    return ""


def lost_value(written: object, read: object) -> str:
    """Describe a secret or a number that the JSON has replaced; empty if there is none."""
    for each in _differences(written, read):
        part = each.one
        if isinstance(part, float) and not math.isfinite(part) and each.other in (None, MISSING):
            return f"JSON has no {part}, so {each.field} would be lost"
        if hasattr(part, "get_secret_value") and part.get_secret_value() != _revealed(each.other):
            return (
                f"{each.field} is a {type(part).__name__}, and would become asterisks or another "
                "mask: give it a serializer"
            )
    return ""


def are_equal(one: object, other: object) -> bool:
    """As ``==``, but NaN equals itself, and objects that cannot be compared are unequal."""
    try:
        return bool(one == other or (one != one and other != other))
    except Exception:
        return False


def _revealed(value: Any) -> object:
    return value.get_secret_value() if hasattr(value, "get_secret_value") else value


def _parts(value: Any) -> Mapping[Any, object] | None:
    """Return the fields or elements by name or position; ``None`` for a value without parts."""
    if isinstance(value, Mapping):
        return value
    if isinstance(value, list | tuple | deque | set | frozenset):
        return dict(enumerate(value))
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name, MISSING) for each in dataclasses.fields(value)}
    if hasattr(value, "__pydantic_extra__"):
        return {**vars(value), **(value.__pydantic_extra__ or {})}
    cls: Any = type(value)
    lacks_equality = cls.__eq__ is object.__eq__ and not isinstance(value, Enum)
    return vars(value) if lacks_equality and hasattr(value, "__dict__") else None


def _record_class(value: object) -> type | None:
    """Return the class of a dataclass or a model, without generic parameters."""
    cls = type(value)
    if hasattr(cls, "__dataclass_fields__") or hasattr(cls, "__pydantic_fields__"):
        return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls
    return None


def _are_related(one: type, other: type) -> bool:
    """A class that was defined again, as in a notebook, counts as the same."""
    is_same = (one.__module__, one.__qualname__) == (other.__module__, other.__qualname__)
    return is_same or issubclass(one, other) or issubclass(other, one)
