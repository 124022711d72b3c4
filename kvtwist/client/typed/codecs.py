"""Converts between a program's objects and stored JSON, and names the key in errors."""

import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final, Generic, Literal, NamedTuple, TypeAlias, TypeVar

from kvtwist.client.operations import Delete, checked_bytes, checked_function
from kvtwist.client.records import Change, Item
from kvtwist.client.typed import comparing, evidence
from kvtwist.client.typed.comparing import Difference
from kvtwist.client.typed.conversion import Conversion
from kvtwist.client.typed.merging import Merge
from kvtwist.core.text import quoted
from kvtwist.errors import InvalidValue
from kvtwist.pickles import pickled_in

T = TypeVar("T")
Functions: TypeAlias = tuple[Callable[[T], bytes | str], Callable[[bytes], T]]
"""``(encode, decode)``: from an object to JSON text, and back."""
ValueType: TypeAlias = type[T] | Functions[T]
Encoder: TypeAlias = Callable[[Mapping[str, T | None]], dict[str, bytes | None]]

REASON_CHARACTERS_MAX: Final = 300


@pickled_in("kvtwist.client")
class TypedItem(NamedTuple, Generic[T]):
    """A key without the view's prefix, with its object, its version and its TTL."""

    key: str
    value: T
    version: int
    ttl_seconds: float | None


@pickled_in("kvtwist.client")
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
    :param check_round_trip: whether to refuse a value that would keep changing when it is read and
        written again, or that would lose a part because it has another class.
    """

    def __init__(
        self, value_type: object, describe: Callable[[str], str], check_round_trip: bool = True
    ) -> None:
        self._conversion = _conversion(value_type)
        self._decode = self._conversion.decode
        self._describe = describe
        self._checks_round_trip = checked_flag("check_round_trip", check_round_trip)

    def encode(self, key: str, value: T) -> bytes:
        """Return the JSON of *value*, after checking what readers would get."""
        if isinstance(value, Delete):
            raise TypeError("a typed view deletes a key with delete, or with None in update_many")
        with self._refusing(key):
            stored = self._text(value)
            _check_json(stored)
            read = self._conversion.read_back(value, stored, self._checks_round_trip)
            if self._checks_round_trip:
                self._check_stable(value, stored, read)
        return stored

    def encode_all(self, changes: Mapping[str, T | None]) -> dict[str, bytes | None]:
        """`encode` each object. ``None`` stands for a deleted key."""
        return {key: None if new is None else self.encode(key, new) for key, new in changes.items()}

    def merging_encoder(
        self, olds: Mapping[str, tuple[bytes, T]], is_strict: bool = False
    ) -> Encoder[T]:
        """Return an `encode_all` that changes only what differs from these stored texts and their
        objects. Call it before a function modifies the objects.

        :param is_strict: see `Merge`.
        """
        earlier = {}
        for key, (stored, old) in olds.items():
            with self._refusing(key):
                before = self._text(old)
            # A program's own decoder may read an earlier format, which has no fields to keep.
            earlier[key] = (stored if stored == before or _is_json(stored) else before), before
        if all(stored == before for stored, before in earlier.values()):
            return self.encode_all
        return partial(self._encode_merged, earlier, is_strict)

    def _encode_merged(
        self,
        earlier: Mapping[str, tuple[bytes, bytes]],
        is_strict: bool,
        changes: Mapping[str, T | None],
    ) -> dict[str, bytes | None]:
        texts = self.encode_all(changes)
        befores = {key: before for key, (_, before) in earlier.items()}
        afters = {key: text for key, text in (befores | texts).items() if text is not None}
        with self._refusing(next(iter(texts), "")):
            merge = Merge(earlier, afters, is_strict)
        merged = {
            key: text and self._merged(key, merge, befores.get(key, text), text)
            for key, text in texts.items()
        }
        with self._refusing(next(iter(texts), "")):
            merge.check_moves()
        return merged

    def _merged(self, key: str, merge: Merge, before: bytes, after: bytes) -> bytes:
        with self._refusing(key):
            text = merge.text(key)
            read = self._decode(text)
            if (self._checks_round_trip or merge.is_strict) and (
                change := self._lost_by_merge(before, after, text, read)
            ):
                raise ValueError(
                    f"{change.field} would not be read as it was changed, because the stored "
                    "value has it under another name or in another form: replace it with put, or "
                    "pass keep_unknown=False to typed"
                )
        return text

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

    def _text(self, value: T) -> bytes:
        text: object = self._conversion.encode(value)
        if not isinstance(text, bytes | str):
            raise TypeError(f"encode must return JSON text, not {type(text).__name__}")
        return checked_bytes("value", text)

    def _check_stable(self, value: T, stored: bytes, read: T) -> None:
        """The first read may convert a value, as a validator that lowers the case does. No later
        one may change it."""
        try:
            again = self._text(read)
            if again == stored:
                return
            second = self._decode(again)
            is_stable = self._text(second) == again
        except Exception:  # an update would fail
            change = self._conversion.one_way_change(value, read)
        else:
            change = None if is_stable else self._drift(value, read, again, second)
        json.loads(stored, object_pairs_hook=_refuse_duplicates)
        if change:
            raise ValueError(
                f"{change.field} would change each time that it is read and written again: correct "
                "its validator or serializer, or pass check_round_trip=False to typed"
            )

    def _round_trip(self, value: T) -> T:
        read: T = self._decode(self._text(value))
        return read

    def _updates(self, value: T) -> Iterator[T]:
        while True:
            yield value
            value = self._round_trip(value)

    def _drift(self, value: T, first: T, again: bytes, second: T) -> Difference | None:
        """What is lost between the *first* and the *second* round trip of *value*."""

        def trial() -> tuple[T, T]:
            return (read := self._round_trip(value)), self._round_trip(read)

        found = comparing.changes(first, second)
        shown = evidence.without_conversion_error(found, comparing.changes(value, first))
        shown = evidence.without_set_order(
            shown, again, lambda text: self._text(self._decode(text))
        )
        shown = evidence.reproducible(shown, trial, 1)  # so that a clock is not followed as a drift
        shown = evidence.reproducible(
            evidence.without_rounding(shown, self._updates(second)), trial
        )
        # Only the stored form shows the numbers inside an object such as an array.
        lost = evidence.without_rounding(
            self._stored_changes(first, second, found, shown),
            map(self._conversion.stored_parts, self._updates(second)),
        )
        return next(iter(lost.values()), None)

    def _lost_by_merge(
        self, before: bytes, after: bytes, merged: bytes, read: T
    ) -> Difference | None:
        """Even a slight change is a loss where the update has written it."""
        wanted = self._decode(after)
        if self._text(wanted) == self._text(read) or not (found := comparing.changes(wanted, read)):
            return None
        old, new, stored = map(json.loads, (before, after, merged))
        written = comparing.changes(new, old).keys() - comparing.changes(new, stored).keys()
        suspects = {
            at: each for at, each in found.items() if not evidence.is_slight(each) or at in written
        }
        suspects = evidence.without_conversion_error(suspects, comparing.changes(stored, new))
        shown = evidence.reproducible(suspects, lambda: (self._decode(after), self._decode(merged)))
        lost = self._stored_changes(wanted, read, found, shown).values()
        return next(
            (each for each in lost if not evidence.is_rounding(each, evidence.DOUBLE_PRECISION)),
            None,
        )

    def _stored_changes(
        self, one: T, other: T, found: evidence.Changes, shown: evidence.Changes
    ) -> evidence.Changes:
        """The stored parts that differ, without those that were *found*, and not *shown* lost."""
        if not shown:
            return {}
        stored_parts = self._conversion.stored_parts
        stored = comparing.changes(stored_parts(one), stored_parts(other))
        lost = {at: each for at, each in stored.items() if at in shown or at not in found}
        # A serializer may read a clock. It may also encrypt, so only the paths must recur.
        return evidence.reproducible(
            lost, lambda: (stored_parts(one), stored_parts(other)), by_path=True
        )

    @contextmanager
    def _refusing(self, key: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            raise ValueError(f"{self._describe(key)} cannot be stored: {_reason(error)}") from error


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


def checked_flag(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name} is True or False, not {type(value).__name__}")
    return value


def _conversion(value_type: object) -> Conversion:
    if isinstance(value_type, tuple):
        if len(value_type) != 2:
            raise TypeError("value_type is a type, or a pair of functions: (encode, decode)")
        checked_function("encode", value_type[0])
        checked_function("decode", value_type[1])
        return Conversion(*value_type)
    try:
        from kvtwist.client.typed.pydantic_json import PydanticConversion
    except ImportError as error:
        raise ImportError(
            f"a view of a type needs pydantic 2.12 or later ({error}): install kvtwist with the "
            "extra typed, as in pip install 'PATH/TO/kvtwist[typed]', or pass (encode, decode) in "
            "the place of the type"
        ) from error
    return PydanticConversion(value_type)


def _is_json(text: bytes) -> bool:
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


def _check_json(text: bytes) -> None:
    try:
        json.loads(text.decode(), parse_constant=_refuse_constant)
    except ValueError as error:
        raise ValueError(f"its encoding is not JSON ({error})") from None


def _refuse_duplicates(fields: list[tuple[str, object]]) -> None:
    for name, count in Counter(name for name, _ in fields).most_common(1):
        if count > 1:
            raise ValueError(f"two keys would both become the field {name}")


def _refuse_constant(name: str) -> None:
    raise ValueError(f"JSON has no {name}")


def _reason(error: Exception) -> str:
    text = str(error) if type(error) is ValueError else f"{type(error).__name__}: {error}"
    return " ".join(text[:REASON_CHARACTERS_MAX].split())
