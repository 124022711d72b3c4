"""The results of the client's methods."""

from dataclasses import dataclass
from typing import Literal, NamedTuple, TypeAlias

from kvtwist.core.address import Address
from kvtwist.core.state.outcomes import Counted
from kvtwist.pickles import pickled_in


@pickled_in("kvtwist.client")
class Item(NamedTuple):
    """One `key` of a scan, with its `value` and its `version`.

    :ivar value: empty if the scan is for keys only.
    :ivar ttl_seconds: the time that is left until the key expires; ``None`` if it stays for ever.
    """

    key: bytes
    value: bytes
    version: int
    ttl_seconds: float | None


@pickled_in("kvtwist.client")
class Change(NamedTuple):
    """One change to a `key`, from a watch or a mirror.

    :ivar kind: ``"put"``, ``"deleted"`` or ``"expired"``.
    :ivar value: the new value; empty if the key is gone.
    :ivar version: the key's new version. A deletion has a version too.
    """

    kind: Literal["put", "deleted", "expired"]
    key: bytes
    value: bytes
    version: int


@pickled_in("kvtwist.client")
class Record(NamedTuple):
    """The `value` and the `version` of a key.

    :ivar ttl_seconds: the time that is left, or ``None`` if the key does not expire. A `Get` in a
        batch, or in a transaction that writes, always reports ``None``.
    """

    value: bytes
    version: int
    ttl_seconds: float | None = None


BatchResult: TypeAlias = int | bool | Counted | Record | str | None
"""The result of one operation of a batch (`kvtwist.client.operations`)."""


TransactionResult: TypeAlias = int | bool | Record | str | None


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class CallReport:
    """A finished call, as the client's ``on_call`` hook gets it.

    :ivar operation: the name of the call, such as ``"put"`` or ``"scan"``.
    :ivar key: the key, the prefix, or one of several keys. It includes the client's prefix.
    :ivar started_at: the Unix time at which the call began.
    :ivar duration_seconds: how long the caller waited, with connecting, queueing and retries.
    :ivar attempts: the number of attempts of the request that needed the most.
    :ivar failed_node: The node that got the first attempt that failed, or ``None``.
    :ivar retry_reason: The error of that attempt as text, or ``None``.
    :ivar partition: the last partition that the call waited for, or ``None`` if it is unknown.
    :ivar node: the name of the last node that the call waited for, or ``None`` if it is unknown.
    :ivar address: the ``host`` and ``port`` of that node, or ``None``.
    :ivar outcome: ``"done"``, ``"not_done"``, ``"unknown"`` or ``"cancelled"``.
    :ivar error: the exception of the call, or ``None``.
    """

    operation: str
    key: bytes
    started_at: float
    duration_seconds: float
    attempts: int
    failed_node: str | None
    retry_reason: str | None
    partition: int | None
    node: str | None
    address: Address | None
    outcome: Literal["done", "not_done", "unknown", "cancelled"]
    error: BaseException | None
