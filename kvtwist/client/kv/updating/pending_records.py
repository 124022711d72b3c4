"""Records that one update's function gets from another, before their shared commit.

Such a record has a value, but no version yet. Most functions never look at the version. One that
does is interrupted with `VersionNeeded`, and `kvtwist.client.kv.updating.batches` calls it again
with a stored record.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from threading import get_ident
from typing import Any, Final

from kvtwist.client.records import Record

_placeholders: Final = count(3 << 61)
"""No key has these versions, so every condition on one fails."""


class VersionNeeded(BaseException):
    """Interrupts a function that reads a version before it exists.

    It is no `Exception`, so that the function's own handlers let it pass.
    """


@dataclass(slots=True)
class VersionUse:
    """Whether the program has used any pending version of one batch."""

    is_seen: bool = False


@dataclass(slots=True)
class PendingVersion:
    """The version of a write that is not committed.

    :ivar number: a unique placeholder, until a commit reports the real version. The transaction
        of `update_many` reports none.
    """

    use: VersionUse
    number: int = field(default_factory=_placeholders.__next__)


class _Invocation:
    """One call of a function. Only its own thread is interrupted, and only while it runs."""

    def __init__(self) -> None:
        self.running_thread: int | None = get_ident()


class PendingRecord(Record):
    """A `Record` that notices each use of its version."""

    _pending: PendingVersion | None = None  # none if the program made it, as with `_make`
    _invocation: _Invocation | None = None

    @classmethod
    def of(
        cls, record: Record, pending: PendingVersion, invocation: _Invocation | None = None
    ) -> PendingRecord:
        made = cls(record.value, pending.number, record.ttl_seconds)
        made._pending, made._invocation = pending, invocation
        return made

    @property
    def version(self) -> int:
        if self._pending is None:
            return super().version
        self._pending.use.is_seen = True
        if self._invocation is not None and self._invocation.running_thread == get_ident():
            raise VersionNeeded
        return self._pending.number

    def __getitem__(self, at: Any) -> Any:
        is_value_or_ttl = at in (0, 2, -1, -3)
        return super().__getitem__(at) if is_value_or_ttl else self._plain()[at]

    def __radd__(self, other: Any) -> Any:
        return other + self._plain()

    def __reduce__(self) -> tuple[Any, ...]:
        return Record, tuple(self._plain())

    def _plain(self) -> Record:
        return Record(self.value, self.version, self.ttl_seconds)


def _delegated(name: str) -> Callable[..., Any]:
    def method(self: PendingRecord, *arguments: Any, **keywords: Any) -> Any:
        if name in ("__eq__", "__ne__") and not isinstance(arguments[0], tuple):
            return NotImplemented  # `record == None` needs no version
        others = [each._plain() if isinstance(each, PendingRecord) else each for each in arguments]
        return getattr(self._plain(), name)(*others, **keywords)

    return method


# A tuple's own methods would read the placeholder without going through `version`.
for _name in (
    *("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__", "__hash__", "__repr__"),
    *("__iter__", "__contains__", "__add__", "__mul__", "__rmul__", "count", "index"),
    *("_replace", "__replace__"),
):
    setattr(PendingRecord, _name, _delegated(_name))


def call_with_records(function: Callable[[Any], Any], argument: object) -> Any:
    """Call *function* on this thread, and interrupt it if it reads a pending version.

    :param argument: anything. The function of `update` gets a record, and that of `update_many` a
        dict of records.
    """
    invocation = _Invocation()
    if isinstance(argument, PendingRecord):
        argument = _passed_to(invocation, argument)
    elif isinstance(argument, dict) and PendingRecord in map(type, argument.values()):
        argument = {key: _passed_to(invocation, each) for key, each in argument.items()}
    try:
        return function(argument)
    finally:
        invocation.running_thread = None


def _passed_to(invocation: _Invocation, record: Record | None) -> Record | None:
    if isinstance(record, PendingRecord) and record._pending is not None:
        return PendingRecord.of(record, record._pending, invocation)
    return record
