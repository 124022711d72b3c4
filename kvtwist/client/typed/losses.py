"""Finds what the first round trip has lost: a field, a class, a secret or a number."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping
from typing import Any

from kvtwist.client.typed.comparing import MISSING, Path, are_equal, differences, is_model, parts


def lost_by_class(written: object, read: object, union_members: frozenset[type]) -> str:
    """Describe what an object loses as a record of an unrelated class; empty if nothing."""
    for each in differences(written, read):
        given, wanted = _record_class(each.one) or _plain_class(each.one), _record_class(each.other)
        if not given or not wanted or _are_related(given, wanted):
            continue
        if type(each.other) in union_members and union_members & {*type(each.one).__mro__}:
            loss = "it would be read as another member of the union"
        else:
            loss = _dropped_field(each.one, each.other)
        moved = map(_record_class, _at_any_position(read, each.path))
        if loss and not any(cls and _are_related(given, cls) for cls in moved):
            return f"{each.field} has the class {given.__name__}, not {wanted.__name__}, and {loss}"
    return ""


def lost_value(written: object, read: object, text: bytes) -> str:
    """Describe a secret or a number that the JSON *text* has replaced; empty if there is none."""
    stored = MISSING
    for each in differences(written, read):
        part = each.one
        if isinstance(part, float) and not math.isfinite(part) and each.other in (None, MISSING):
            return f"JSON has no {part}, so {each.field} would be lost"
        if hasattr(part, "get_secret_value") and part.get_secret_value() != _revealed(each.other):
            stored = json.loads(text) if stored is MISSING else stored
            if _has_mask(stored, each.path, str(part)):
                return (
                    f"{each.field} is a {type(part).__name__}, and would become asterisks or "
                    "another mask: give it a serializer"
                )
    return ""


def _has_mask(stored: object, path: Path, mask: str) -> bool:
    """Search the JSON at *path*, or around it if an alias or a serializer has renamed a part."""
    for name in path:
        if name not in (inner := parts(stored) or {}):
            break
        stored = inner[name]
    text = json.dumps(stored)
    return "***" in text or (json.dumps(mask)[1:-1] or '""') in text


def _dropped_field(given: object, read: object) -> str:
    """pydantic stores a model from the object's ``__dict__``, so it misses a property."""
    attributes, kept = getattr(given, "__dict__", {}), parts(read) or {}
    fields = (parts(given) or {}) if _record_class(given) else attributes
    # Beside public attributes, the private ones are bookkeeping, such as that of an ORM.
    public = [name for name in fields if _record_class(given) or not name.startswith("_")]
    dropped = [name for name in public or fields if name not in kept]
    dropped += [
        name
        for name, value in kept.items()
        if name not in getattr(given, "__dict__", fields)
        and not are_equal(getattr(given, name, value), value)
    ]
    return f"its field {dropped[0]} would be lost" if dropped else ""


def _at_any_position(value: object, path: Path) -> Iterator[object]:
    """The parts at *path*, whatever their positions in lists and sets, which a read may reorder."""
    if not path:
        yield value
        return
    inner = parts(value) or {}
    for name in inner if isinstance(value, list | set | frozenset) else inner.keys() & path[:1]:
        yield from _at_any_position(inner[name], path[1:])


def _revealed(value: Any) -> object:
    return value.get_secret_value() if hasattr(value, "get_secret_value") else value


def _record_class(value: object) -> type | None:
    """Return the class of a dataclass or a model, without generic parameters."""
    cls = type(value)
    if hasattr(cls, "__dataclass_fields__") or is_model(value):
        return getattr(cls, "__pydantic_generic_metadata__", {}).get("origin") or cls
    return None


def _plain_class(value: object) -> type | None:
    """Return the class of an object with attributes. pydantic takes any such object for a model."""
    return type(value) if hasattr(value, "__dict__") and not isinstance(value, Mapping) else None


def _are_related(one: type, other: type) -> bool:
    """A class that was defined again, as in a notebook, counts as the same."""
    is_same = (one.__module__, one.__qualname__) == (other.__module__, other.__qualname__)
    return is_same or issubclass(one, other) or issubclass(other, one)
