"""A mirror whose values are objects."""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from functools import partial
from typing import Any, Self

from kvtwist.client.records import Change
from kvtwist.client.typed.codecs import Codec, T, TypedChange, checked_text, text_key
from kvtwist.errors import InvalidValue, KvtwistError


class Validation(partial[None]):
    """An ``on_change`` that only checks values. In the blocking client these have their own thread,
    so that a slow callback of the program does not make typed mirrors stale."""


class TypedMirror(Mapping[str, T]):
    """A read-only mapping that follows a typed view. Each read decodes a new object.

    A key whose value becomes invalid keeps its last valid value. If it has none, a lookup raises
    `InvalidValue`, even `get` with a default, while ``in``, `copy` and loops leave the key out.
    Both would be states that never existed, so in a snapshot mirror each read that needs an invalid
    value raises.
    """

    def __init__(
        self,
        codec: Codec[T],
        on_change: Callable[[TypedChange[T]], object] | None,
        is_snapshot: bool,
    ) -> None:
        self._codec = codec
        self._on_change = on_change
        self._is_snapshot = is_snapshot
        self._last_valid: dict[bytes, bytes] = {}
        self._invalid: dict[bytes, InvalidValue] = {}
        self._untyped: Any = None

    @property
    def is_in_sync(self) -> bool:
        """Whether the mirror follows the cluster, as far as it knows. If not, its contents stay."""
        return self.error is None

    @property
    def error(self) -> KvtwistError | None:
        """Why the mirror is not in sync, or ``None``."""
        error: KvtwistError | None = self._untyped.error
        return error

    @property
    def invalid(self) -> dict[str, InvalidValue]:
        """The errors of the keys whose stored values do not fit the type."""
        return {each.key: each for each in self._invalid.copy().values()}

    def copy(self) -> dict[str, T]:
        """Return the present contents, which later changes leave alone."""
        contents = {}
        for key, stored in self._untyped.items():
            try:
                text = text_key(key, stored)
                contents[text] = self._decode(text, stored)
            except InvalidValue:
                if self._is_snapshot:
                    raise
        return contents

    def close(self) -> None:
        """Stop following the cluster. The contents stay readable."""
        self._untyped.close()

    def __getitem__(self, key: str) -> T:
        if (stored := self._untyped.get(checked_text("key", key))) is None:
            raise KeyError(key)
        return self._decode(key, stored)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key in self._untyped and not self._is_left_out(key.encode())

    def __iter__(self) -> Iterator[str]:
        return iter(self.copy())

    def __len__(self) -> int:
        return max(0, len(self._untyped) - sum(map(self._is_left_out, self._invalid.copy())))

    def keys(self) -> KeysView[str]:
        """Return a copy of the present keys, so that later changes do not disturb your loop."""
        return self.copy().keys()

    def values(self) -> ValuesView[T]:
        """Return a copy of the present values."""
        return self.copy().values()

    def items(self) -> ItemsView[str, T]:
        """Return a copy of the present items."""
        return self.copy().items()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _is_left_out(self, key: bytes) -> bool:
        return not self._is_snapshot and key in self._invalid and key not in self._last_valid

    def _decode(self, key: str, stored: bytes) -> T:
        try:
            return self._codec.decode(key, stored)
        except InvalidValue:
            earlier = self._last_valid.get(key.encode())
            if earlier is None or self._is_snapshot:
                raise
        return self._codec.decode(key, earlier)

    def _attach(self, untyped: object) -> Self:
        self._untyped = untyped
        return self

    def _validate(self, change: Change) -> None:
        """Be the ``on_change`` of the untyped mirror, which logs the `InvalidValue` of this."""
        self._invalid.pop(change.key, None)
        if change.kind != "put" and self._last_valid.pop(change.key, None) is None:
            return  # the program has never heard of this key
        try:
            decoded = self._codec.decode_change(change)
        except InvalidValue as error:
            self._invalid[change.key] = error
            raise
        if change.kind == "put":
            self._last_valid[change.key] = change.value
        if self._on_change is not None:
            self._on_change(decoded)
