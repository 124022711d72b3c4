"""The operations of a batch, and the arguments that they share with the client's methods.

In: keys, values and times as the caller has passed them. Out: the operations of
`kvtwist.core.state.operations`, with checked fields.

::

    await client.batch(
        Put("{cart:7}:total", "15"),
        Increment("{cart:7}:items"),
        when=[Condition("{cart:7}:total", 12)],
    )
"""

from __future__ import annotations

import re
import warnings
from annotationlib import Format
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from inspect import iscoroutinefunction, signature
from math import ceil, isnan
from numbers import Real
from typing import Any, Final, Generic, Literal, TypeAlias, TypeVar

from kvtwist.client.records import Record
from kvtwist.core.state import operations as log
from kvtwist.core.state.commands import OPERATIONS_MAX, VersionCondition
from kvtwist.core.state.fields import KEY_BYTES_MAX
from kvtwist.core.state.outcomes import Counted
from kvtwist.core.state.records import EXISTS, KEEP_TTL
from kvtwist.core.state.steps import PARTS_MAX
from kvtwist.errors import TooLarge
from kvtwist.pickles import pickled_in
from kvtwist.wire.amp.arguments import INT64_MIN, NATURAL_MAX
from kvtwist.wire.batches import check_size
from kvtwist.wire.commands import RECENT, STALE

Consistency: TypeAlias = Literal["linearizable", "stale", "recent"]
CONSISTENCIES: Final[Mapping[str, int | None]] = {
    "linearizable": None,
    "stale": STALE,
    "recent": RECENT,
}
"""What a read may see, with the value of ``consistency`` in a command."""

Duration: TypeAlias = float | timedelta
"""A number is in seconds."""

TTL_SECONDS_MAX = 10**12

HELPER_KEY: Final = re.compile(rb":kvtwist-(waiter\Z|(semaphore|queue)\{)")
"""Matches the keys that recipes write for themselves."""

_Item = TypeVar("_Item")
_Result_co = TypeVar("_Result_co", covariant=True)


class Gives(Generic[_Result_co]):
    """Tells type checkers the result of an operation (`kvtwist.client.batch_types`)."""

    __slots__ = ()


class InTransaction(Generic[_Result_co]):
    """The same for its result in a transaction (`kvtwist.client.transaction_types`)."""

    __slots__ = ()


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Put(Gives[int], InTransaction[None]):
    """An operation that writes `value` under `key`.

    Its result is the new version in a batch, and ``None`` in a transaction.

    :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
    :param keep_ttl: if true, the key keeps its present expiry time.
    """

    key: bytes | str
    value: bytes | str
    ttl_seconds: Duration | None = None
    keep_ttl: bool = False

    def checked(self, prefix: bytes = b"") -> log.Operation:
        key, value = prefix + checked_bytes("key", self.key), checked_bytes("value", self.value)
        return log.Put(key, value, checked_ttl(self.ttl_seconds, self.keep_ttl) or 0)


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Delete(Gives[bool], InTransaction[bool]):
    """An operation that deletes `key`. Its result is whether the key existed.

    :param version: works like a `Condition`, so it also fails if the key does not exist.
    """

    key: bytes | str
    version: int | None = None

    def checked(self, prefix: bytes = b"") -> log.Operation:
        return log.Delete(prefix + checked_bytes("key", self.key), checked_version(self.version))


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Increment(Gives[Counted], InTransaction[int]):
    """An operation that adds `delta` to the number in `key`.

    Its result is a `Counted` in a batch, and only the sum in a transaction.

    :param ttl_seconds: the TTL if this operation creates the key.
    """

    key: bytes | str
    delta: int = 1
    ttl_seconds: Duration | None = None

    def checked(self, prefix: bytes = b"") -> log.Operation:
        key, ttl_ms = prefix + checked_bytes("key", self.key), checked_ttl(self.ttl_seconds)
        return log.Increment(key, checked_delta(self.delta), ttl_ms or 0)


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Touch(Gives[bool], InTransaction[bool]):
    """An operation that sets the TTL of `key`. Its result is whether the key exists.

    :param ttl_seconds: the key expires after this time. ``None`` removes any TTL.
    :param version: works like a `Condition`, so it also fails if the key does not exist.
    """

    key: bytes | str
    ttl_seconds: Duration | None
    version: int | None = None

    def checked(self, prefix: bytes = b"") -> log.Operation:
        key, ttl_ms = prefix + checked_bytes("key", self.key), checked_ttl(self.ttl_seconds)
        return log.Touch(key, ttl_ms or 0, checked_version(self.version))


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Get(Gives[Record | None], InTransaction[Record | None]):
    """An operation that reads `key`. Its result is a `Record`, or ``None``.

    It sees the effects of the operations before it. If the same transaction has written the key,
    the record has version 0 although the key exists, because its new version is not known yet.
    """

    key: bytes | str

    def checked(self, prefix: bytes = b"") -> log.Operation:
        return log.Get(prefix + checked_bytes("key", self.key))


class _UnusedWarning:
    """Warns when its `Enqueue` is dropped unused, as a coroutine does that was never awaited."""

    _text = (
        "enqueue(...) has added no job, because its result was never passed to done, transaction "
        "or batch. To add a job by itself, call put(...)"
    )

    def dismiss(self) -> None:
        self._text = ""

    def __del__(self) -> None:
        if self._text:
            warnings.warn(self._text, RuntimeWarning, stacklevel=2)


@dataclass(frozen=True, slots=True)
class Enqueue(Gives[str | None], InTransaction[str | None]):
    """Add a job. `Queue.enqueue` makes it. Its result is the job's id, or ``None`` if a job has
    that id already."""

    _commit: Callable[..., Any] = field(compare=False, repr=False, kw_only=True)
    _layout: tuple[bytes, bytes]
    value: bytes
    _stored_id: bytes
    delay_seconds: float
    _due_seconds: float | None = None
    _is_once: bool = False
    _warning: _UnusedWarning = field(default_factory=_UnusedWarning, compare=False, repr=False)


class WholePut(Put):
    """A write of an `Enqueue`. Its key is whole, whatever the prefix of the writing client."""

    __slots__ = ()

    def checked(self, prefix: bytes = b"") -> log.Operation:
        return super().checked()


@pickled_in("kvtwist.client")
@dataclass(frozen=True, slots=True)
class Condition:
    """A condition for ``when=``: `key` must have this `version` before the first operation.

    Version 0 means that the key must not exist, and ``None`` means that it must exist.
    """

    key: bytes | str
    version: int | None

    def checked(self, prefix: bytes = b"") -> VersionCondition:
        version = EXISTS if self.version is None else checked_version(self.version)
        assert version is not None
        return VersionCondition(prefix + checked_bytes("key", self.key), version)


class Fence(Condition):
    """The condition of ``held=``. Its key is whole, whatever the prefix of the writing client."""

    __slots__ = ()

    def checked(self, prefix: bytes = b"") -> VersionCondition:
        return super().checked()


KeyOperation: TypeAlias = Put | Delete | Increment | Touch | Get
Operation: TypeAlias = Put | Delete | Increment | Touch | Get | Enqueue


def checked_batch(
    operations: Sequence[Operation],
    when: Iterable[Condition],
    kind: str = "batch",
    prefix: bytes = b"",
) -> tuple[tuple[log.Operation, ...], tuple[VersionCondition, ...]]:
    """The operations and conditions of a batch or a transaction, for the log.

    :raises TooLarge: when there are too many.
    """
    conditions = tuple(
        [_checked(kind, Condition, each, prefix) for each in checked_list("when", when)]
    )
    parts = tuple([_checked(kind, KeyOperation, each, prefix) for each in operations])
    if not parts and not conditions:
        raise ValueError(f"a {kind} needs an operation or a condition")
    is_batch = kind == "batch"
    limit, advice = (OPERATIONS_MAX, ": send several batches") if is_batch else (PARTS_MAX, "")
    for what, count in (("operations", len(parts)), ("conditions", len(conditions))):
        if count > limit:
            raise TooLarge(
                f"a {kind} has at most {limit:,} {what}, not {count:,}{advice}",
                limit=limit,
                actual=count,
            )
    longest = max(len(each.key) for each in (*parts, *conditions))
    if longest > KEY_BYTES_MAX:  # it cannot even be encoded
        raise over_every_limit("key", longest, KEY_BYTES_MAX)
    if not is_batch:
        check_size(conditions, parts)
    return parts, conditions


def over_every_limit(what: str, actual: int, limit: int) -> TooLarge:
    """The error for a key, value or box that no setting of a node allows."""
    setting, name = f"{what}_bytes_max", "request" if what == "box" else what
    text = f"a {name} has {actual:,} bytes, which is over every node's {setting}"
    return TooLarge(text, setting=setting, limit=limit, actual=actual)


def _checked(method: str, kind: Any, part: Any, prefix: bytes) -> Any:
    if not isinstance(part, kind):
        raise TypeError(
            f"call {method}(Put(...), Delete(...), when=[Condition(...)]), and not with a "
            f"{type(part).__name__}"
        )
    return part.checked(prefix)


def checked_bytes(what: str, value: bytes | str) -> bytes:
    if type(value) is bytes:
        return value
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError as error:
            error.reason += f" in a {what}"
            raise
    if isinstance(value, bytes):
        return bytes(value)
    raise TypeError(f"a {what} is bytes or str, not {type(value).__name__}")


def checked_list(name: str, items: Iterable[_Item]) -> list[_Item]:
    try:
        iterator = iter(items)
    except TypeError:
        raise TypeError(f"{name} is a list or an iterable, not {type(items).__name__}") from None
    return list(iterator)


def checked_function(name: str, function: object) -> None:
    if not callable(function):
        raise TypeError(f"{name} must be callable, not {type(function).__name__}")
    if iscoroutinefunction(function):
        raise TypeError(f"{name} must not be async: nothing would await its coroutine")


def check_arguments(
    function: Callable[..., object],
    args: Sequence[object],
    kwargs: Mapping[str, object] | None = None,
    *,
    follow_wrapped: bool = False,
) -> None:
    """Raise `TypeError` unless *function* takes these. Its annotations may name missing types."""
    with suppress(ValueError):  # some built-in functions have no signature
        found = signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF
        )
        found.bind(*args, **kwargs or {})


def checked_seconds(name: str, duration: object) -> float:
    """The seconds of a `Duration`. They may be negative or infinite."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, Real):
        raise TypeError(
            f"{name} is a number of seconds or a timedelta, not {type(duration).__name__}"
        )
    try:
        seconds = float(duration)
    except OverflowError:
        raise ValueError(f"{name} is too large for a number of seconds") from None
    if isnan(seconds):
        raise ValueError(f"{name} is a number of seconds, not nan")
    return seconds


def checked_timeout(duration: Duration) -> float:
    """A negative one is what is left of a deadline that has passed."""
    return max(0.0, checked_seconds("timeout_seconds", duration))


def checked_ttl(seconds: Duration | None, keep_ttl: bool = False) -> int | None:
    """The value of ``ttl_ms`` in a command."""
    if seconds is None:
        return KEEP_TTL if keep_ttl else None
    if keep_ttl:
        raise ValueError("a write has a new time to live, or keeps the old one, but not both")
    if type(seconds) is not int:
        seconds = checked_seconds("ttl_seconds", seconds)
    if not 0 < seconds <= TTL_SECONDS_MAX:
        raise ValueError(
            f"a time to live is more than 0 and at most {TTL_SECONDS_MAX:,} seconds, not "
            f"{seconds}; None means that the key stays for ever"
        )
    return ceil(seconds * 1000)


def checked_consistency(name: Consistency) -> int | None:
    """The value of ``consistency`` in a command."""
    if name not in (*CONSISTENCIES,):  # also if it is not hashable
        raise ValueError(f"a consistency is linearizable, recent or stale, not {name!r}")
    return CONSISTENCIES[name]


def checked_delta(number: int) -> int:
    if type(number) is not int:
        raise TypeError(f"delta, the number to add, is an int, not {type(number).__name__}")
    if not INT64_MIN <= number <= NATURAL_MAX:
        raise ValueError(f"delta, the number to add, is between -2^63 and 2^63 - 1, not {number}")
    return number


def checked_version(version: int | None) -> int | None:
    if version is None:
        return None
    if type(version) is not int:
        raise TypeError(f"a version is an int, not {type(version).__name__}")
    if not 0 <= version <= NATURAL_MAX:
        raise ValueError(f"a version is between 0 and 2^63 - 1, not {version}")
    return version
