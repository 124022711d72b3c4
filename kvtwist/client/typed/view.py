"""The typed view of the keys with a prefix."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Generic, overload

from kvtwist.client.operations import Consistency, Duration, Put, checked_function, checked_list
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.leases import Lease
from kvtwist.client.records import Record
from kvtwist.client.typed.codecs import (
    Codec,
    Encoder,
    T,
    TypedChange,
    TypedItem,
    ValueType,
    checked_flag,
    checked_text,
)
from kvtwist.client.typed.forms import F, HasForm, returns_result, returns_stream
from kvtwist.client.typed.mirror import TypedMirror, Validation
from kvtwist.client.typed.streams import AsyncStream, OnInvalid, Stream
from kvtwist.core.text import quoted
from kvtwist.errors import InvalidValue, ManyFailed

_key = partial(checked_text, "key")


class HasTypedViews:
    """Adds `typed` to a client."""

    @overload
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: ValueType[T],
        *,
        keep_unknown: bool | None = None,
        check_round_trip: bool = True,
    ) -> TypedView[F, T]: ...
    @overload
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: object,
        *,
        keep_unknown: bool | None = None,
        check_round_trip: bool = True,
    ) -> TypedView[F, Any]: ...
    def typed(
        self: HasForm[F],
        prefix: str,
        value_type: object,
        *,
        keep_unknown: bool | None = None,
        check_round_trip: bool = True,
    ) -> TypedView[F, Any]:
        """Return a `TypedView` of the keys with `prefix`, whose values are objects stored as JSON::

            users = client.typed("user:", User)

        :param value_type: a dataclass, a TypedDict, a pydantic model, ``list[int]`` or another type
            that pydantic supports, which needs ``kvtwist[typed]``. It can also be a pair of
            functions, ``(encode, decode)``, from an object to JSON text and back. See
            docs/guides/typed.md#your-own-serializer.
        :param keep_unknown: what updates do with stored fields that the type does not declare. By
            default they keep them, and raise `ValueError` if a nested object with such fields has
            changed. With ``True`` that object keeps them too, and ``False`` drops them all. See
            docs/guides/typed.md#change-a-type.
        :param check_round_trip: if true, a write raises `ValueError` if its object would lose a
            field to another class, be read as another member of a union, or change further with
            each update. See docs/guides/typed.md#what-a-write-checks.
        """
        prefix = checked_text("prefix", prefix)
        return TypedView(self._form, self, prefix, value_type, keep_unknown, check_round_trip)


class TypedView(Generic[F, T]):
    """A view of the keys with a prefix, whose values are objects. `Client.typed` returns it.

    Its keys are ``str``, without that prefix. All three clients share this class: where a signature
    says ``Awaitable[X]``, the blocking client returns ``X`` itself. See docs/guides/typed.md.
    """

    def __init__(
        self,
        form: F,
        client: Any,
        prefix: str,
        value_type: object,
        keep_unknown: bool | None = None,
        check_round_trip: bool = True,
    ) -> None:
        self._form: F = form
        self._prefix = prefix
        self._client = client.with_prefix(prefix)
        self._codec = Codec[T](
            value_type, lambda key: f"the value of {quoted(prefix + key)}", check_round_trip
        )
        self._keeps_unknown = keep_unknown is None or checked_flag("keep_unknown", keep_unknown)
        self._is_strict = keep_unknown is None

    def __repr__(self) -> str:
        return f"<TypedView {quoted(self._prefix)}>"

    @returns_result
    def get(self, key: str, *, consistency: Consistency | None = None) -> Awaitable[T | None]:
        """Return the object under `key`, or ``None`` if the key does not exist.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        call = partial(self._client.get, _key(key), consistency=consistency)
        return self._form.then(call, partial(self.decode, key))

    @returns_result
    def get_item(
        self, key: str, *, consistency: Consistency | None = None
    ) -> Awaitable[TypedItem[T] | None]:
        """Return the object under `key` with its version and TTL, or ``None`` if there is none.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        call = partial(self._client.get, _key(key), consistency=consistency)
        return self._form.then(call, partial(self._item, key))

    @returns_result
    def get_many(
        self, keys: Iterable[str], *, consistency: Consistency | None = None
    ) -> Awaitable[dict[str, T | None]]:
        """Return the object, or ``None``, for each of the `keys`. The read is not atomic.

        :param consistency: ``"linearizable"``, ``"recent"`` or ``"stale"``, or else the client's.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises ManyFailed: if some keys fail. The error has the results of the others.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        call = partial(self._client.get_many, _keys(keys), consistency=consistency)
        return self._form.then(call, self._decode_all, self._decode_partial_results)

    @returns_result
    def wait(
        self, key: str, version: int, *, timeout_seconds: Duration | None = None
    ) -> Awaitable[TypedItem[T] | None]:
        """Wait until the version of `key` differs from `version`.

        Returns the object with its version and TTL, or ``None`` if the key is gone.

        :param version: the version that you know. 0 means that the key does not exist.
        :param timeout_seconds: how long to wait. ``None`` means for ever, even during an outage.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises TimeoutError: after that time. This is Python's built-in exception.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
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
        """Write `value` under `key`, replacing any old value, and return the new version.

        :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
        :param keep_ttl: if true, the key keeps its present expiry time.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :param lease: a `Lease` that keeps the key alive. You cannot combine it with a TTL option.
        :raises ValueError: if an object to write does not fit the type.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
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
        """Write `value` only if `key` does not exist.

        Returns the new version, or ``None`` if the key exists.

        :param ttl_seconds: the key expires after this time. ``None`` means never.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :param lease: a `Lease` that keeps the key alive. You cannot combine it with a TTL option.
        :raises ValueError: if an object to write does not fit the type.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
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
        """Write `value` only if `key` has this `version`, and return the new version.

        :param version: 0 means that the key must not exist.
        :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
        :param keep_ttl: if true, the key keeps its present expiry time.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :param lease: a `Lease` that keeps the key alive. You cannot combine it with a TTL option.
        :raises ValueError: if an object to write does not fit the type.
        :raises VersionMismatch: if the version differs. The error has the present version and
            value.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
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
        """Write all objects of `mapping`, and return the new version of each key.

        All objects are validated before any is written. The write is not atomic.

        :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
        :param lease: a `Lease` that keeps the key alive. You cannot combine it with a TTL option.
        :raises ValueError: if an object to write does not fit the type.
        :raises ManyFailed: if some keys fail. The error has the results of the others.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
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
        """Set the TTL of `key`, and return whether the key exists.

        The value and the version do not change.

        :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
        :param version: set the TTL only if the key has this version.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :raises VersionMismatch: if the key has another version. A key that does not exist raises
            this only if you pass both `version` and `held`.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._client.touch(_key(key), ttl_seconds, version=version, held=held)

    @returns_result
    def delete(
        self, key: str, *, version: int | None = None, held: HeldLock | None = None
    ) -> Awaitable[bool]:
        """Delete `key`, and return whether it existed.

        :param version: delete the key only if it has this version.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :raises VersionMismatch: if the key has another version. A key that does not exist raises
            this only if you pass both `version` and `held`.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._client.delete(_key(key), version=version, held=held)

    @returns_result
    def delete_many(self, keys: Iterable[str]) -> Awaitable[dict[str, bool]]:
        """Delete the `keys`, and return whether each of them existed. It is not atomic.

        :raises ManyFailed: if some keys fail. The error has the results of the others.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._client.delete_many(_keys(keys))

    @returns_result
    def count(self, prefix: str = "") -> Awaitable[int]:
        """Return the number of keys with `prefix`, including those with invalid values.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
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
        """Replace the object under `key` with what `change` returns, and return the new object.

        `change` gets the object, or a copy of `default` if the key does not exist. It may modify
        its argument, and is called again after a conflict with another writer.

        :param ttl_seconds: the new TTL. With ``None``, a key keeps its expiry time.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :raises KeyError: if the key does not exist, and there is no `default`.
        :raises TypeError: if `change` returns ``None``.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises ValueError: if an object to write does not fit the type.
        :raises VersionMismatch: if conflicts continue until the deadline.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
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
        """Update several `keys` in one transaction, and return their objects after the commit.

        `function` gets a dictionary of their objects, and returns a dictionary of those to change.
        ``None`` stands for a key that does not exist, or that is to be deleted.

        :param ttl_seconds: the new TTL. With ``None``, a key keeps its expiry time.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises ValueError: if an object to write does not fit the type.
        :raises ConditionsFailed: if conflicts continue until the deadline.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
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
        """Return an iterator with a `TypedItem` for each key with `prefix`, in byte order.

        The iterator has a `cursor` and can be closed, like a `Scan`.

        :param start: the lowest key to include. It begins with `prefix` too.
        :param end: the key before which the range ends.
        :param limit: the maximum number of items. Skipped keys do not count.
        :param reverse: if true, go through the same range from its highest key down.
        :param snapshot: if true, return the keys of one moment, strictly serializable with
            transactions. The client collects the whole range first, and writers to a busy range
            wait for a few round trips.
        :param on_invalid: gets each `InvalidValue`, and the iterator skips that key instead of
            raising the error. See docs/guides/typed.md#invalid-values.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises TooLarge: if a snapshot exceeds 32 MiB, counting 128 extra bytes for each key.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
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
        """Return an iterator with a `TypedChange` for each change to the keys with `prefix`.

        :param after: the `cursor` of a scan or of an earlier watch, from which to resume.
        :param timeout_seconds: how long to wait for each change. ``None`` means for ever.
        :param on_invalid: gets each `InvalidValue`, and the iterator skips that key instead of
            raising the error. See docs/guides/typed.md#invalid-values.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises TimeoutError: if nothing changes in that time. You can continue the iteration.
        :raises Compacted: if the nodes no longer have the changes that the watch needs. Scan the
            keys again, and watch from the cursor of that scan.
        :raises Unavailable: if a partition has no leader for the client's timeout.
        :raises Overloaded: if the client's watches and waits exceed ``parked_requests_max``.
        """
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
        """Return a local copy of the objects with `prefix`, which follows their changes.

        It maps ``str`` to objects, and has the methods of a `Mirror`. Its attribute `invalid` is a
        dictionary with the errors of the keys whose stored values are invalid.

        :param on_change: gets a change for each initial key, and then each later change. The
            blocking client calls it on one thread for all mirrors. The others call it on the event
            loop, where it must not block.
        :param snapshot: if true, show only states that have existed, and never a part of a
            transaction. The size limit and the cost for writers are those of a snapshot `scan`.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        if on_change is not None:
            checked_function("on_change", on_change)
        mirror = TypedMirror(self._codec, on_change, snapshot)
        validate = Validation(mirror._validate) if on_change is None else mirror._validate
        call = partial(self._client.mirror, checked_text("prefix", prefix), helper_keys=False)
        return self._form.then(partial(call, on_change=validate, snapshot=snapshot), mirror._attach)

    def key(self, key: str) -> str:
        """Return `key` with the view's prefix, for the client's own methods and operations."""
        return self._prefix + _key(key)

    def put_operation(
        self, key: str, value: T, *, ttl_seconds: Duration | None = None, keep_ttl: bool = False
    ) -> Put:
        """Return a `Put` of `value` under `key`, for a transaction of the view's client.

        :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
        :param keep_ttl: if true, the key keeps its present expiry time.
        :raises ValueError: if an object to write does not fit the type.
        """
        return Put(self.key(key), self._encode(key, value), ttl_seconds, keep_ttl)

    def decode(self, key: str, record: Record | None) -> T | None:
        """Return the object in `record`, the result of a `Get` of `key`, or ``None`` for ``None``.

        Make that operation with ``Get(view.key(key))``.

        :raises InvalidValue: if a stored value does not fit the type.
        """
        return None if record is None else self._codec.decode(_key(key), record.value)

    def _encode(self, key: str, value: T) -> bytes:
        return self._codec.encode(_key(key), value)

    def _encoder(self, olds: Mapping[str, tuple[bytes, Any]]) -> Encoder[T]:
        if not self._keeps_unknown:
            return self._codec.encode_all
        return self._codec.merging_encoder(olds, self._is_strict)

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
