"""Converts between a program's objects and stored JSON, and names the key in errors."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final, Generic, Literal, NamedTuple, TypeAlias, TypeVar

from kvtwist.api.operations import checked_bytes, checked_function
from kvtwist.api.records import Change, Item
from kvtwist.core.text import quoted
from kvtwist.errors import InvalidValue

T = TypeVar("T")
Functions: TypeAlias = tuple[Callable[[T], bytes | str], Callable[[bytes], T]]
"""``(encode, decode)``: from an object to JSON text, and back."""
ValueType: TypeAlias = type[T] | Functions[T]

REASON_CHARACTERS_MAX: Final = 300


class TypedItem(NamedTuple, Generic[T]):
    """A key without the view's prefix, with its object, its version and its TTL."""

    key: str
    value: T
    version: int
    ttl_seconds: float | None


class TypedChange(NamedTuple, Generic[T]):
    """A change of a key of a typed view. Its value is ``None`` if the key is gone."""

    kind: Literal["put", "deleted", "expired"]
    key: str
    value: T | None
    version: int


class Codec(Generic[T]):
    """Encodes and decodes the values of one type.

    :param value_type: a type that pydantic supports, or `Functions`.
    :param describe: names the value under a key, for errors.
    """

    def __init__(self, value_type: object, describe: Callable[[str], str]) -> None:
        self._encode, self._decode = _functions(value_type)
        self._describe = describe

    def encode(self, key: str, value: T) -> bytes:
        """Return the JSON of *value*, after checking that readers can decode it."""
        try:
            text: object = self._encode(value)
            if not isinstance(text, bytes | str):
                raise TypeError(f"encode must return JSON text, not {type(text).__name__}")
            stored = checked_bytes("value", text)
            _check_json(stored)
            self._decode(stored)
        except Exception as error:
            raise ValueError(f"{self._describe(key)} cannot be stored: {_reason(error)}") from error
        return stored

    def decode(self, key: str, stored: bytes) -> T:
        """Return the object in *stored*, or raise `InvalidValue`."""
        try:
            value: T = self._decode(stored)
        except Exception as error:
            text = f"{self._describe(key)} is invalid: {_reason(error)}"
            raise InvalidValue(text, key=key, value=stored) from error
        return value

    def decode_item(self, item: Item) -> TypedItem[T]:
        key = text_key(item.key, item.value)
        return TypedItem(key, self.decode(key, item.value), item.version, item.ttl_seconds)

    def decode_change(self, change: Change) -> TypedChange[T]:
        key = text_key(change.key, change.value)
        value = self.decode(key, change.value) if change.kind == "put" else None
        return TypedChange(change.kind, key, value, change.version)


def text_key(key: bytes, stored: bytes) -> str:
    """Return a stored key as text, or raise `InvalidValue`."""
    try:
        return key.decode()
    except UnicodeDecodeError:
        shown = key.decode(errors="backslashreplace")
        raise InvalidValue(f"the key {quoted(key)} is not UTF-8", key=shown, value=stored) from None


def checked_text(what: str, key: object) -> str:
    if not isinstance(key, str):
        raise TypeError(f"a {what} of a typed view is a str, not {type(key).__name__}")
    return key


def _functions(value_type: object) -> Functions[Any]:
    if isinstance(value_type, tuple):
        if len(value_type) != 2:
            raise TypeError("value_type is a type, or a pair of functions: (encode, decode)")
        checked_function("encode", value_type[0])
        checked_function("decode", value_type[1])
        return value_type
    try:
        from kvtwist.recipes.typed.pydantic_json import functions_for
    except ImportError as error:
        raise ImportError(
            f"a view of a type needs pydantic 2.11 or later ({error}): install kvtwist with the "
            "extra typed, as in pip install 'PATH/TO/kvtwist[typed]', or pass (encode, decode) in "
            "the place of the type"
        ) from error
    return functions_for(value_type)


def _check_json(text: bytes) -> None:
    try:
        json.loads(text.decode(), parse_constant=_refuse_constant)
    except ValueError as error:
        raise ValueError(f"its encoding is not JSON ({error})") from None


def _refuse_constant(name: str) -> None:
    raise ValueError(f"JSON has no {name}")


def _reason(error: Exception) -> str:
    text = str(error) if type(error) is ValueError else f"{type(error).__name__}: {error}"
    return " ".join(text[:REASON_CHARACTERS_MAX].split())
