"""Encodes and decodes the objects of a type, with pydantic."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any

import pydantic

from kvtwist.client.typed.comparing import MISSING, Difference, are_equal, changes
from kvtwist.client.typed.conversion import Conversion
from kvtwist.client.typed.evidence import is_slight, reproducible
from kvtwist.client.typed.losses import lost_by_class, lost_value

if [int(each) for each in pydantic.VERSION.split(".")[:2]] < [2, 12]:
    raise ImportError(f"{pydantic.VERSION} is installed")

_UNEXPECTED = re.compile(r"(Expected `.*?`)(?:[^\[\n]*\[field_name=('\w+'))?")
"""Finds the type and the field in a long message that also quotes the value."""
_GIVEN = re.compile(r"input_type=([\w.<>]+)\]|but got `(.*?)`")
_INNER_SCHEMAS = ("schema", "definitions", "fields", "choices", "steps")


class PydanticConversion(Conversion):
    """That of a type. Both directions raise `ValueError` for a value that does not fit."""

    def __init__(self, value_type: object) -> None:
        super().__init__(self._encode, self._decode)
        self._adapter = _adapter(value_type)
        self._has_aliases = _has_in_schema(self._adapter, "'(validation|serialization)_alias'")
        self._union_members = _union_members(self._adapter)

    def read_back(self, value: object, text: bytes, checks_class: bool) -> Any:
        try:
            read = self._decode(text)
        except ValueError as error:
            may_be_replaced = b"null" in text or b"****" in text
            loss = may_be_replaced and lost_value(self.stored_parts(value), MISSING, text)
            raise ValueError(loss or error) from None
        loss = lost_by_class(value, read, self._union_members) if checks_class else ""
        if loss := loss or lost_value(self.stored_parts(value), self.stored_parts(read), text):
            raise ValueError(loss)
        if self._has_aliases and (change := self._change_by_aliases(value, read)):
            raise ValueError(
                f"its aliases would change {change.field} when it is read: set "
                "serialize_by_alias=True, and give each field one alias for reading and writing"
            )
        return read

    def one_way_change(self, value: object, read: object) -> Difference | None:
        return next(iter(changes(value, read).values()), Difference((), value, read))

    def _encode(self, value: object) -> bytes:
        """pydantic does not validate defaults, so ``total: Decimal = 0`` is an ordinary field."""
        dump = partial(self._adapter.dump_json, value, round_trip=True)
        with suppress(ValueError):
            return dump(warnings="error")
        try:
            dump(warnings="error", exclude_defaults=True)
            return dump(warnings=False)
        except ValueError as error:
            raise ValueError(_mismatch(str(error))) from None

    def _decode(self, text: bytes) -> object:
        try:
            return self._adapter.validate_json(text, by_name=True)
        except pydantic.ValidationError as error:
            # Its own message quotes the value, which may be a secret.
            reasons = [
                f"{'.'.join(map(str, each['loc'])) or error.title}: {each['msg']}"
                for each in error.errors()[:5]
            ]
            raise ValueError("; ".join(reasons)) from None

    def stored_parts(self, value: object) -> object:
        """Return the stored fields as dicts and lists, which still have secrets and infinity."""
        try:
            return self._adapter.dump_python(
                value, by_alias=False, warnings=False, exclude_computed_fields=True
            )
        except TypeError, ValueError:  # a set of records would become one of dicts
            return value

    def _change_by_aliases(self, value: object, read: object) -> Difference | None:
        """Such a loss happens only once, so the later round trips do not show it."""
        if are_equal(value, read):
            return None
        try:
            by_name = self._without_aliases(value)
        except Exception:  # its validators need the aliases
            return None
        if are_equal(by_name, read):
            return None
        lost = reproducible(
            changes(by_name, read),
            lambda: (self._without_aliases(value), self._decode(self._encode(value))),
        )
        # A part that also changes without aliases may have a validator that needs them.
        converted = {at for at, each in changes(value, by_name).items() if not is_slight(each)}
        for at, each in lost.items():
            if converted.isdisjoint(at[:length] for length in range(len(at) + 1)):
                return each
        return None

    def _without_aliases(self, value: object) -> object:
        text = self._adapter.dump_json(value, round_trip=True, by_alias=False, warnings=False)
        return self._adapter.validate_json(text, by_name=True, by_alias=False)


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
    adapter = pydantic.TypeAdapter[Any](value_type)
    adapter.rebuild()  # an undefined name must fail now, and not look like an invalid value
    return adapter


@lru_cache(maxsize=256)
def _has_in_schema(adapter: pydantic.TypeAdapter[Any], pattern: str) -> bool:
    return bool(re.search(pattern, repr(adapter.core_schema)))


@lru_cache(maxsize=256)
def _union_members(adapter: pydantic.TypeAdapter[Any]) -> frozenset[type]:
    """Return the classes between which the type's unions choose."""
    schemas = [*_schemas(adapter.core_schema, {}, enters_classes=True)]
    definitions = {each["ref"]: each for each in schemas if "ref" in each}
    choices = _schemas([each.get("choices") for each in schemas], definitions, enters_classes=False)
    return frozenset(each["cls"] for each in choices if "cls" in each)


def _schemas(node: Any, definitions: dict[str, Any], enters_classes: bool) -> Iterator[Any]:
    """Yield the schemas in a part of a core schema. It removes each definition that it follows."""
    if isinstance(node, dict) and isinstance(node.get("type"), str):
        yield node
        if "cls" in node and not enters_classes:
            return
        inner = [each for name, each in node.items() if name.endswith(_INNER_SCHEMAS)]
        node = [*inner, definitions.pop(node.get("schema_ref", ""), None)]
    if isinstance(node, dict | list | tuple):
        for each in node.values() if isinstance(node, dict) else node:
            yield from _schemas(each, definitions, enters_classes)
