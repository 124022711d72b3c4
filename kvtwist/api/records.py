"""The results of the client's methods."""

from __future__ import annotations

from typing import Literal, NamedTuple, TypeAlias

from kvtwist.core.state.outcomes import Counted


class Item(NamedTuple):
    """A key and its record.

    :ivar value: empty if the scan is for keys only.
    :ivar ttl_seconds: the time that is left until the key expires; ``None`` if it stays for ever.
    """

    key: bytes
    value: bytes
    version: int
    ttl_seconds: float | None


class Change(NamedTuple):
    """A key has changed.

    :ivar kind: ``"put"``, ``"deleted"`` or ``"expired"``.
    :ivar value: the new value; empty if the key is gone.
    :ivar version: of the key. A deletion has a version, too.
    """

    kind: Literal["put", "deleted", "expired"]
    key: bytes
    value: bytes
    version: int


class Record(NamedTuple):
    """The value of a key, and its version.

    :ivar ttl_seconds: the time that is left until the key expires; ``None`` if it stays for ever.
        A `Get` in a batch, or in a transaction that writes, does not find out.
    """

    value: bytes
    version: int
    ttl_seconds: float | None = None


BatchResult: TypeAlias = int | bool | Counted | Record | str | None
"""The result of one operation of a batch (`kvtwist.api.operations`)."""


TransactionResult: TypeAlias = int | bool | Record | str | None
