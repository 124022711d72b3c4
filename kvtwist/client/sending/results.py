"""Turns the answer to a command into what the client's method returns or raises.

In: the values of an answer. Out: a result, or an error such as `VersionMismatch`. The shape of the
answer (`kvtwist.wire.answer_shapes`) decides which function here reads it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from kvtwist.client.records import BatchResult, Record
from kvtwist.core.state import operations as log
from kvtwist.core.state.outcomes import (
    FOUND_BYTES_MAX,
    Changed,
    Counted,
    Failure,
    Found,
    FoundTooMuch,
    Mismatch,
    NotNumeric,
    Result,
)
from kvtwist.core.text import quoted
from kvtwist.errors import (
    ConditionsFailed,
    FailedCondition,
    KvtwistError,
    NotANumber,
    OutcomeUnknown,
    OutOfRange,
    TooLarge,
    VersionMismatch,
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.answer_shapes import (
    BATCH,
    CHANGED,
    CONDITIONAL,
    COUNTED,
    FOUND,
    OPENED,
    TRANSACTION,
    Shape,
)


def result_of(command: Any, arguments: Values, answer: Values) -> Any:
    """The result that a client's method returns.

    :param command: a `kvtwist.wire.commands.DataCommand`.
    :raises KvtwistError: the error that the method fails with instead.
    """
    return _RESULTS[command.outcome](arguments, answer)


def found_record(_: Values, answer: Values) -> Record | None:
    """The record in an answer to `commands.Get`, or ``None`` if the key does not exist.

    :raises OutcomeUnknown: when only one of the two is missing. No correct node answers so.
    """
    value, version = answer["value"], answer["version"]
    if value is None or not version:
        if value is None and not version:
            return None
        raise OutcomeUnknown("the node's answer contradicts itself: value and version do not fit")
    ttl_ms = answer["ttl_ms"]
    return Record(value, version, None if ttl_ms is None else ttl_ms / 1000)


def _changed(_: Values, answer: Values) -> int:
    version: int = answer["version"]
    if not version:
        raise OutcomeUnknown("the node's answer contradicts itself: a write to version 0")
    return version


def _counted(arguments: Values, answer: Values) -> Counted:
    return Counted(_changed(arguments, answer), answer["total"])


def _conditional(arguments: Values, answer: Values) -> object:
    """The new version. For a command without a value: whether the key existed.

    Not ``int | bool``: compiled code takes that for ``int``, and returns 1 for ``True``.
    """
    has_value = "value" in arguments
    if answer["done"]:
        version = _changed(arguments, answer)
        if has_value:
            return version
        return True
    if not answer["version"] and not has_value:
        return False
    expected, version, value = arguments.get("version"), answer["version"], answer["value"]
    if value is not None and not version:  # the answer to a retry may have the version only
        raise OutcomeUnknown("the node's answer contradicts itself: value and version do not fit")
    actual = f"it is at version {version}" if version else "it does not exist"
    demand = f"version {expected}" if expected else "no such key"
    raise VersionMismatch(
        f"the key was not changed: expected {demand}, but {actual}",
        version=version,
        value=value,
    )


def _batch(arguments: Values, answer: Values) -> tuple[BatchResult, ...]:
    return tuple(
        map(
            _batch_result,
            arguments["operations"],
            _outcomes("batch", arguments, answer),
            strict=False,
        )
    )


def _transaction(arguments: Values, answer: Values) -> tuple[BatchResult, ...]:
    """Only the changes in the partition of ``key`` have their versions."""
    outcomes = _outcomes("transaction", arguments, answer)
    return tuple(map(_batch_result, arguments["operations"], outcomes, strict=False))


def _outcomes(kind: str, arguments: Values, answer: Values) -> Sequence[Result]:
    outcomes: Sequence[Result] = answer["outcomes"]
    if answer["failures"]:
        raise batch_error(kind, arguments, answer["failures"])
    if len(arguments["operations"]) != len(outcomes):
        raise OutcomeUnknown("the node's answer contradicts itself: another number of operations")
    return outcomes


def _batch_result(operation: log.Operation, outcome: Result) -> Any:
    """A `BatchResult`. With that type, compiled code would return 1 for ``True``."""
    match outcome:
        case Changed(version) if isinstance(operation, log.Put):
            return version
        case Changed():
            return True
        case Counted():
            return outcome
        case Found(version, value):
            return None if value is None else Record(value, version)
    return False  # there was nothing to delete or touch


def batch_error(kind: str, arguments: Values, failures: Sequence[Failure]) -> KvtwistError:
    conditions, operations = arguments["conditions"], arguments["operations"]
    parts = (*conditions, *operations)
    if any(each.index >= len(parts) for each in failures):
        return OutcomeUnknown("the node's answer contradicts itself: there is no such operation")
    failed = [
        FailedCondition(parts[each.index].key, each.version, each.value)
        for each in failures
        if isinstance(each, Mismatch)
    ]
    if failed:
        found = [
            f"{quoted(key)} is at version {version}" if version else f"{quoted(key)} does not exist"
            for key, version, _ in failed
        ]
        return ConditionsFailed(f"the {kind} changed nothing: {', '.join(found)}", failures=failed)
    first = failures[0]
    # The log counts the conditions first.
    number, operation = first.index - len(conditions) + 1, parts[first.index]
    where = f"{type(operation).__name__} {quoted(operation.key)}, operation {number}"
    if isinstance(first, FoundTooMuch):
        return TooLarge(
            f"the {kind} changed nothing: up to {where}, it reads more than {FOUND_BYTES_MAX:,} "
            "bytes. Read long values before, and add a condition with their versions",
            limit=FOUND_BYTES_MAX,
        )
    if isinstance(first, NotNumeric):
        return NotANumber(
            f"the {kind} changed nothing: {where}: the value at version {first.version} is not a "
            "decimal int64",
            version=first.version,
        )
    return OutOfRange(
        f"the {kind} changed nothing: {where}: the sum with the value at version {first.version} "
        "is not an int64",
        version=first.version,
    )


def _opened(_: Values, answer: Values) -> Values:
    return answer


_RESULTS: Mapping[Shape, Callable[[Values, Values], Any]] = {
    FOUND: found_record,
    CHANGED: _changed,
    COUNTED: _counted,
    CONDITIONAL: _conditional,
    BATCH: _batch,
    TRANSACTION: _transaction,
    OPENED: _opened,
}


def records(answer: Values) -> list[Record | None]:
    """The results in an answer to `commands.GetMany`.

    :raises ValueError: when the numbers of values and versions differ.
    """
    values, versions, ttls = answer["values"], answer["versions"], answer["ttls"]
    if ttls is None:
        pairs = zip(values, versions, strict=True)
        return [None if value is None else Record(value, version) for value, version in pairs]
    return [
        None if value is None else Record(value, version, ttl_ms / 1000 if ttl_ms else None)
        for value, version, ttl_ms in zip(values, versions, ttls, strict=True)
    ]


def records_by_name(names: Sequence[Any], answer: Values) -> dict[Any, Record | None] | None:
    """Return the results in an answer to `commands.GetMany`, unless one of them is missing."""
    values, ttls = answer["values"], answer["ttls"]
    counts = {len(values), len(answer["versions"]), len(values if ttls is None else ttls)}
    if answer["errors"] is not None or counts != {len(names)}:
        return None
    return dict(zip(names, records(answer), strict=True))


def versions(answer: Values) -> Sequence[int]:
    """The results in an answer to `commands.PutMany`."""
    numbers: Sequence[int] = answer["versions"]
    return numbers


def deletions(answer: Values) -> list[bool]:
    """The results in an answer to `commands.DeleteMany`: whether each key existed."""
    return [version > 0 for version in answer["versions"]]
