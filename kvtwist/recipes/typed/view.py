"""The typed view of the keys with a prefix."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Generic, overload

from kvtwist.api.operations import Consistency, Duration, Put, checked_function, checked_list
from kvtwist.api.records import Record
from kvtwist.core.text import quoted
from kvtwist.errors import InvalidValue, ManyFailed
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.leases import Lease
from kvtwist.recipes.typed.codecs import (
    Codec,
    Encoder,
    T,
    TypedChange,
    TypedItem,
    ValueType,
    checked_flag,
    checked_text,
)
from kvtwist.recipes.typed.forms import F, HasForm, returns_result, returns_stream
from kvtwist.recipes.typed.mirror import TypedMirror, Validation
from kvtwist.recipes.typed.streams import AsyncStream, OnInvalid, Stream

_key = partial(checked_text, "key")


class HasTypedViews:
    """Adds `typed` to a client."""

    @overload
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: ValueType[T],
        *,
        keep_unknown: bool = False,
        check_round_trip: bool = True,
    ) -> TypedView[F, T]: ...
    @overload
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: object,
        *,
        keep_unknown: bool = False,
        check_round_trip: bool = True,
    ) -> TypedView[F, Any]: ...
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: object,
        *,
        keep_unknown: bool = False,
        check_round_trip: bool = True,
    ) -> TypedView[F, Any]:
        """Return a view of the keys with *prefix*, whose values are objects stored as JSON::

            users = client.typed("user:", User)

        :param value_type: a dataclass, a TypedDict, a pydantic model, ``list[int]`` or another type
            that pydantic supports, which needs ``kvtwist[typed]``. Or a pair of functions,
            ``(encode, decode)``, from an object to JSON text and back.
        :param keep_unknown: whether updates keep the stored parts that their function has not
            changed, such as the fields of a later version of the type.
        :param check_round_trip: whether a write raises `ValueError` if its object has the wrong
            class, or would change each time that it is read and written again.
        """
        prefix = checked_text("prefix", prefix)
        return TypedView(self._form, self, prefix, value_type, keep_unknown, check_round_trip)


class TypedView(Generic[F, T]):
    """The keys with a prefix, as text without that prefix, and their values as objects.

    The methods work as the client's methods of the same names. A read raises `InvalidValue` if the
    stored value does not fit the type. A write raises `ValueError` if its object does not.
    """

    def __init__(
        self,
        form: F,
        client: Any,
        prefix: str,
        value_type: object,
        keep_unknown: bool = False,
        check_round_trip: bool = True,
    ) -> None:
        self._form: F = form
        self._prefix = prefix
        self._client = client.with_prefix(prefix)
        self._codec = Codec[T](
            value_type, lambda key: f"the value of {quoted(prefix + key)}", check_round_trip
        )
        self._keeps_unknown = checked_flag("keep_unknown", keep_unknown)

    def __repr__(self) -> str:
        return f"<TypedView {quoted(self._prefix)}>"

    @returns_result
    def get(self, key: str, *, consistency: Consistency | None = None) -> Awaitable[T | None]:
        """Return the object under *key*, or ``None`` if the key does not exist."""
        call = partial(self._client.get, _key(key), consistency=consistency)
        return self._form.then(call, partial(self.decode, key))

    @returns_result
    def get_item(
        self, key: str, *, consistency: Consistency | None = None
    ) -> Awaitable[TypedItem[T] | None]:
        """Return the object under *key* with its version and its TTL, or ``None``."""
        call = partial(self._client.get, _key(key), consistency=consistency)
        return self._form.then(call, partial(self._item, key))

    @returns_result
    def get_many(
        self, keys: Iterable[str], *, consistency: Consistency | None = None
    ) -> Awaitable[dict[str, T | None]]:
        """Return the object or ``None`` for each key. The result is not a snapshot."""
        call = partial(self._client.get_many, _keys(keys), consistency=consistency)
        return self._form.then(call, self._decode_all, self._decode_partial_results)

    @returns_result
    def wait(
        self, key: str, version: int, *, timeout_seconds: Duration | None = None
    ) -> Awaitable[TypedItem[T] | None]:
        """Wait until *key* has another version, and return what `get_item` does."""
        call = partial(self._client.wait, _key(key), version, timeout_seconds=timeout_seconds)
        return self._form.then(call, partial(self._item, key))

    @returns_result
    def put(
        self,
        key: str,
        value: T,
        *,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Awaitable[int]:
        """Write *value* under *key*, and return the new version."""
        stored = self._encode(key, value)
        return self._client.put(
            key, stored, ttl_seconds=ttl_seconds, keep_ttl=keep_ttl, held=held, lease=lease
        )

    @returns_result
    def add(
        self,
        key: str,
        value: T,
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Awaitable[int | None]:
        """Write *value* only if *key* does not exist. Returns the version, or ``None``."""
        stored = self._encode(key, value)
        return self._client.add(key, stored, ttl_seconds=ttl_seconds, held=held, lease=lease)

    @returns_result
    def compare_and_set(
        self,
        key: str,
        value: T,
        version: int,
        *,
        ttl_seconds: Duration | None = None,
        keep_ttl: bool = False,
        held: HeldLock | None = None,
        lease: Lease | None = None,
    ) -> Awaitable[int]:
        """Write *value* only if *key* has this *version*, and return the new version."""
        stored = self._encode(key, value)
        return self._client.compare_and_set(
            key, stored, version, ttl_seconds=ttl_seconds, keep_ttl=keep_ttl, held=held, lease=lease
        )

    @returns_result
    def put_many(
        self,
        mapping: Mapping[str, T],
        *,
        ttl_seconds: Duration | None = None,
        lease: Lease | None = None,
    ) -> Awaitable[dict[str, int]]:
        """Write each object under its key, and return the versions. This is not atomic."""
        stored = {key: self._encode(key, each) for key, each in _items("mapping", mapping)}
        return self._client.put_many(stored, ttl_seconds=ttl_seconds, lease=lease)

    @returns_result
    def touch(
        self,
        key: str,
        ttl_seconds: Duration | None,
        *,
        version: int | None = None,
        held: HeldLock | None = None,
    ) -> Awaitable[bool]:
        """Give *key* another TTL, or none, and return whether it exists."""
        return self._client.touch(_key(key), ttl_seconds, version=version, held=held)

    @returns_result
    def delete(
        self, key: str, *, version: int | None = None, held: HeldLock | None = None
    ) -> Awaitable[bool]:
        """Remove *key*, and return whether it existed."""
        return self._client.delete(_key(key), version=version, held=held)

    @returns_result
    def delete_many(self, keys: Iterable[str]) -> Awaitable[dict[str, bool]]:
        """Remove *keys*, and return whether each existed. This is not atomic."""
        return self._client.delete_many(_keys(keys))

    @returns_result
    def count(self, prefix: str = "") -> Awaitable[int]:
        """Count the keys that begin with *prefix*, whether their values are valid or not."""
        return self._client.count(checked_text("prefix", prefix), helper_keys=False)

    @returns_result
    def update(
        self,
        key: str,
        change: Callable[[T], T],
        default: T | None = None,
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Awaitable[T]:
        """Replace the object under *key* with what *change* returns, and return the new object.

        *change* may modify its argument, and may be called several times. If the key does not
        exist, it gets a copy of *default*. Without a default, the method then raises `KeyError`.
        """
        checked_function("change", change)
        absent = None if default is None else self._encode(key, default)

        def change_record(record: Record | None) -> bytes | None:
            if (stored := absent if record is None else record.value) is None:
                raise KeyError(key)
            old = self._codec.decode(key, stored)
            encode = self._encoder({key: (stored, old)})
            if (value := change(old)) is None:
                raise TypeError("change must return the new value, not None")
            return encode({key: value})[key]

        call = partial(
            self._client.update, _key(key), change_record, ttl_seconds=ttl_seconds, held=held
        )
        return self._form.then(call, lambda record: self._codec.decode(key, record.value))

    @returns_result
    def update_many(
        self,
        keys: Iterable[str],
        function: Callable[[dict[str, T | None]], Mapping[str, T | None]],
        *,
        ttl_seconds: Duration | None = None,
        held: HeldLock | None = None,
    ) -> Awaitable[dict[str, T | None]]:
        """Update several keys in one transaction, and return their objects after it.

        *function* gets their objects, and returns those to change. ``None`` is an absent key.
        """
        checked_function("function", function)

        def change_records(records: Mapping[str, Record | None]) -> dict[str, bytes | None]:
            old = self._decode_all(records)
            found = ((key, each) for key, each in records.items() if each is not None)
            encode = self._encoder({key: (each.value, old[key]) for key, each in found})
            changes = _items("the result of function", function(old))
            return encode({_key(key): new for key, new in changes})

        def decode_values(values: Mapping[str, bytes | None]) -> dict[str, T | None]:
            decode = self._codec.decode
            return {key: None if new is None else decode(key, new) for key, new in values.items()}

        call = partial(self._client.update_many, _keys(keys), change_records)
        return self._form.then(partial(call, ttl_seconds=ttl_seconds, held=held), decode_values)

    @returns_stream
    def scan(
        self,
        prefix: str = "",
        *,
        start: str | None = None,
        end: str | None = None,
        limit: int | None = None,
        reverse: bool = False,
        snapshot: bool = False,
        on_invalid: OnInvalid | None = None,
    ) -> Stream[TypedItem[T]] | AsyncStream[TypedItem[T]]:
        """Go through the keys that begin with *prefix*, in order.

        :param on_invalid: gets each `InvalidValue` instead of the loop, which skips that key.
            A skipped key does not count for *limit*.
        """
        scan = partial(self._client.scan, checked_text("prefix", prefix), helper_keys=False)
        scan = partial(scan, start=start, end=end, reverse=reverse, snapshot=snapshot)
        items, decode = scan(limit=limit), self._codec.decode_item  # checks, and sends nothing yet
        if on_invalid is None or not limit:
            return self._form.stream(items, decode, on_invalid)
        if snapshot:  # it reads the whole range anyway, and a second scan would see another moment
            return self._form.stream(scan(), decode, on_invalid, limit)

        def scan_after(key: bytes) -> object:
            return scan(end=key) if reverse else scan(start=key + b"\0")

        return self._form.stream(items, decode, on_invalid, limit, scan_after)

    @returns_stream
    def watch(
        self,
        prefix: str = "",
        *,
        after: bytes | None = None,
        timeout_seconds: Duration | None = None,
        on_invalid: OnInvalid | None = None,
    ) -> Stream[TypedChange[T]] | AsyncStream[TypedChange[T]]:
        """Follow the changes of the keys that begin with *prefix*. *on_invalid* is as in `scan`."""
        watch = partial(self._client.watch, checked_text("prefix", prefix), helper_keys=False)
        changes = watch(after=after, timeout_seconds=timeout_seconds)
        return self._form.stream(changes, self._codec.decode_change, on_invalid)

    @returns_result
    def mirror(
        self,
        prefix: str = "",
        *,
        on_change: Callable[[TypedChange[T]], object] | None = None,
        snapshot: bool = False,
    ) -> Awaitable[TypedMirror[T]]:
        """Return a local copy of the keys that begin with *prefix*, which follows their changes."""
        if on_change is not None:
            checked_function("on_change", on_change)
        mirror = TypedMirror(self._codec, on_change, snapshot)
        validate = Validation(mirror._validate) if on_change is None else mirror._validate
        call = partial(self._client.mirror, checked_text("prefix", prefix), helper_keys=False)
        return self._form.then(partial(call, on_change=validate, snapshot=snapshot), mirror._attach)

    def key(self, key: str) -> str:
        """Return *key* with the view's prefix, for the client's own methods and operations."""
        return self._prefix + _key(key)

    def put_operation(
        self, key: str, value: T, *, ttl_seconds: Duration | None = None, keep_ttl: bool = False
    ) -> Put:
        """Return a `Put` for a transaction of the client that has made this view."""
        return Put(self.key(key), self._encode(key, value), ttl_seconds, keep_ttl)

    def decode(self, key: str, record: Record | None) -> T | None:
        """Return the object in *record*, which is the result of ``Get(view.key(key))``."""
        return None if record is None else self._codec.decode(_key(key), record.value)

    def _encode(self, key: str, value: T) -> bytes:
        return self._codec.encode(_key(key), value)

    def _encoder(self, olds: Mapping[str, tuple[bytes, Any]]) -> Encoder[T]:
        return self._codec.merging_encoder(olds) if self._keeps_unknown else self._codec.encode_all

    def _item(self, key: str, record: Record | None) -> TypedItem[T] | None:
        if record is None:
            return None
        value = self._codec.decode(key, record.value)
        return TypedItem(key, value, record.version, record.ttl_seconds)

    def _decode_all(self, records: Mapping[str, Record | None]) -> dict[str, T | None]:
        return {key: self.decode(key, each) for key, each in records.items()}

    def _decode_partial_results(self, error: BaseException) -> None:
        if isinstance(error, ManyFailed):
            results, errors = {}, dict(error.errors)
            for key, record in error.results.items():
                try:
                    results[key] = self.decode(key, record)
                except InvalidValue as invalid:
                    errors[key] = invalid
            error.results, error.errors = results, errors


def _keys(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, str):
        raise TypeError("keys is a list or an iterable of keys, not one key")
    return [_key(each) for each in checked_list("keys", keys)]


def _items(name: str, mapping: object) -> Iterable[tuple[str, Any]]:
    if not isinstance(mapping, Mapping):
        raise TypeError(f"{name} is a dict of keys and values, not {type(mapping).__name__}")
    return mapping.items()
