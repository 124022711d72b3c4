"""Compares an object with the one that is read from its JSON, and names the field that differs."""

from __future__ import annotations

import dataclasses
import math
from collections import deque
from collections.abc import Iterator, Mapping
from enum import Enum
from typing import Any, Final, NamedTuple
from uuid import UUID

MISSING: Final = object()
"""In the place of a part that only the other object has."""
_Seen = dict[tuple[int, int], object]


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


def _differences(
    one: object, other: object, path: tuple[object, ...], seen: _Seen
) -> Iterator[Difference]:
    """The unequal parts of *one*, each before its own parts. A missing part has no parts."""
    if are_equal(one, other) or not _is_new(one, other, seen):
        return
    yield Difference(path, one, other)
    others = _parts(other) or {}
    for name, part in (_parts(one) or {}).items():
        yield from _differences(part, others.get(name, MISSING), (*path, name), seen)


def first_change(one: object, other: object) -> Difference | None:
    """The first innermost part that differs. A record's own ``__eq__`` may ignore fields, or be
    missing, so its fields are compared instead."""
    return next(_changes(one, other, (), {}), None)


def _changes(
    one: object, other: object, path: tuple[object, ...], seen: _Seen
) -> Iterator[Difference]:
    if one is other or not _is_new(one, other, seen):
        return
    ones, others = _parts(one), _parts(other)
    if ones is None or others is None or isinstance(one, set | frozenset):
        if not are_equal(one, other):
            yield Difference(path, one, other)
    elif not (_is_reordered_by_set(one, other) or _is_reordered_by_set(other, one)):
        for name in {**ones, **others}:
            parts = ones.get(name, MISSING), others.get(name, MISSING)
            yield from _changes(*parts, (*path, name), seen)


def wrong_class(written: object, read: object) -> str:
    """Describe an object that is read as a record of an unrelated class; empty if there is none."""
    for each in _differences(written, read, (), {}):
        given, wanted = _record_class(each.one) or _plain_class(each.one), _record_class(each.other)
        if given and wanted and not _are_related(given, wanted):
            moved = map(_record_class, _at_any_position(read, each.path))
            if not any(cls and _are_related(given, cls) for cls in moved):
                return f"{each.field} has the class {given.__name__}, not {wanted.__name__}"
    return ""


def lost_value(written: object, read: object) -> str:
    """Describe a secret or a number that the JSON has replaced; empty if there is none."""
    for each in _differences(written, read, (), {}):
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


def _is_new(one: object, other: object, seen: _Seen) -> bool:
    """Add a pair to *seen*. A field that is not stored can lead back to a parent."""
    is_new = (id(one), id(other)) not in seen
    seen[id(one), id(other)] = one, other  # so that no other object gets their ids
    return is_new


def _is_reordered_by_set(one: object, other: object) -> bool:
    """Whether *other* is ``list(set(one))``, which can have another order at each read."""
    if not isinstance(one, list | tuple) or not isinstance(other, list | tuple):
        return False
    is_plain = all(isinstance(each, str | int | UUID | Enum) for each in one)
    return is_plain and len(one) == len(other) and are_equal([*set(one)], [*other])


def _at_any_position(value: object, path: tuple[object, ...]) -> Iterator[object]:
    """The parts at *path*, whatever their positions in lists and sets, which a read may reorder."""
    if not path:
        yield value
        return
    parts = _parts(value) or {}
    for name in parts if isinstance(value, list | set | frozenset) else parts.keys() & path[:1]:
        yield from _at_any_position(parts[name], path[1:])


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


def _plain_class(value: object) -> type | None:
    """Return the class of an object with attributes. pydantic takes any such object for a model."""
    return type(value) if hasattr(value, "__dict__") and not isinstance(value, Mapping) else None


def _are_related(one: type, other: type) -> bool:
    """A class that was defined again, as in a notebook, counts as the same."""
    is_same = (one.__module__, one.__qualname__) == (other.__module__, other.__qualname__)
    return is_same or issubclass(one, other) or issubclass(other, one)
