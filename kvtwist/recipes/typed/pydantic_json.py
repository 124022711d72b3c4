"""Makes the functions that encode and decode a type, with pydantic."""

from __future__ import annotations

import math
import re
import sys
from collections import deque
from collections.abc import Callable
from functools import lru_cache
from types import UnionType
from typing import (
    Any,
    NotRequired,
    Required,
    Union,
    cast,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import pydantic
import typing_extensions

if [int(each) for each in pydantic.VERSION.split(".")[:2]] < [2, 11]:
    raise ImportError(f"{pydantic.VERSION} is installed")

_MASK = b'"**********"'
_UNEXPECTED = re.compile(r"(Expected `.*?`)(?:[^\[]*\[field_name=('\w+'))?")
"""Finds the type and the field in a long message that also quotes the value."""
_GIVEN = re.compile(r"input_type=([\w.<>]+)\]|but got `(.*?)`")


def functions_for(value_type: object) -> tuple[Callable[[Any], bytes], Callable[[bytes], Any]]:
    """Return ``(encode, decode)``. Both raise `ValueError` for a value that does not fit."""
    adapter = _adapter(value_type)
    has_aliases = _has_aliases(adapter)

    def encode(value: object) -> bytes:
        try:
            text = adapter.dump_json(value, round_trip=True, warnings="error")
        except ValueError as error:
            raise ValueError(_mismatch(str(error))) from None
        if b"null" in text or _MASK in text:
            _refuse_losses(adapter.dump_python(value, round_trip=True, warnings=False), text)
        if has_aliases and is_changed_by_aliases(value, text):
            raise ValueError(
                "its aliases would change it when it is read: set serialize_by_alias=True, and "
                "give each field the same alias for reading and writing"
            )
        return text

    def is_changed_by_aliases(value: object, text: bytes) -> bool:
        by_name = adapter.dump_json(value, round_trip=True, by_alias=False)
        try:
            without_aliases = adapter.validate_json(by_name, by_name=True, by_alias=False)
            return bool(without_aliases == value and decode(text) != value)
        except Exception:  # its validators need the aliases, or it cannot be compared
            return False

    def decode(text: bytes) -> object:
        try:
            return adapter.validate_json(text, by_name=True)
        except pydantic.ValidationError as error:
            # Its own message quotes the value, which may be a secret.
            reasons = [
                f"{'.'.join(map(str, each['loc'])) or error.title}: {each['msg']}"
                for each in error.errors()[:5]
            ]
            raise ValueError("; ".join(reasons)) from None

    return encode, decode


def _mismatch(message: str) -> str:
    """Shorten a serializer's message to the expected type, the field and the given type."""
    if not (found := _UNEXPECTED.search(message)):
        return message
    expected = f"{found[1]} for {found[2]}" if found[2] else found[1]
    given = _GIVEN.search(message, found.end())
    return f"{expected}, not `{given[1] or given[2]}`" if given else expected


def _adapter(value_type: object) -> pydantic.TypeAdapter[Any]:
    is_class = isinstance(value_type, type)
    if not is_class and type(value_type).__module__ not in ("types", "typing", "typing_extensions"):
        raise TypeError(
            "value_type is a type such as User or list[int], or a pair of functions, not "
            f"{value_type!r}"
        )
    try:
        # Other types can be equal and yet differ, as ``A | B`` and ``B | A`` do.
        make = _new_adapter if is_class else _new_adapter.__wrapped__
        return make(value_type)
    except (pydantic.PydanticUserError, NameError) as error:
        reason = str(error).partition("\n")[0].partition(". ")[0]
        raise TypeError(f"pydantic cannot convert {value_type!r}: {reason}") from error


@lru_cache(maxsize=256)
def _new_adapter(value_type: Any) -> pydantic.TypeAdapter[Any]:
    if sys.version_info < (3, 12):
        value_type = _with_backported_dicts(value_type, ())
    adapter = pydantic.TypeAdapter[Any](value_type)
    adapter.rebuild()  # an undefined name must fail now, and not look like an invalid value
    return adapter


@lru_cache(maxsize=256)
def _has_aliases(adapter: pydantic.TypeAdapter[Any]) -> bool:
    return bool(re.search("'(validation|serialization)_alias'", repr(adapter.core_schema)))


def _with_backported_dicts(hint: Any, outer: tuple[object, ...]) -> Any:
    """Replace each `typing.TypedDict` in *hint*, because pydantic refuses it on Python 3.11."""
    if is_typeddict(hint) and hint not in outer:
        fields = {}
        for name, each in get_type_hints(hint, include_extras=True).items():
            fields[name] = _with_backported_dicts(each, (*outer, hint))
            if name in hint.__optional_keys__ and get_origin(each) not in (Required, NotRequired):
                fields[name] = NotRequired[fields[name]]
        backported = cast("Any", typing_extensions.TypedDict)(hint.__name__, fields)
        if hasattr(hint, "__pydantic_config__"):
            backported.__pydantic_config__ = hint.__pydantic_config__
        return backported
    arguments = tuple(_with_backported_dicts(each, outer) for each in get_args(hint))
    if arguments == get_args(hint):
        return hint
    origin: Any = Union if isinstance(hint, UnionType) else get_origin(hint)
    return origin[arguments if len(arguments) > 1 else arguments[0]]


def _refuse_losses(value: object, text: bytes) -> None:
    """Raise `ValueError` for the parts of *value* that pydantic has replaced in *text*."""
    if isinstance(value, float) and not math.isfinite(value):
        raise ValueError(f"JSON has no {value}")
    if hasattr(value, "get_secret_value") and _MASK in text:
        raise ValueError(f"a {type(value).__name__} would become asterisks: give it a serializer")
    if isinstance(value, dict | list | tuple | set | frozenset | deque):
        for each in value.values() if isinstance(value, dict) else value:
            _refuse_losses(each, text)
