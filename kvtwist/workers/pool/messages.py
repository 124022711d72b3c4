"""Encodes the messages between a worker and its child, each as one line of JSON.

What JSON lacks is a list of a type's name and its parts. Only kvtwist's own types travel, so no
message makes the worker run the application's code.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Callable
from dataclasses import fields
from datetime import timedelta
from numbers import Real
from typing import Any, Final

from kvtwist import errors
from kvtwist.client import operations
from kvtwist.client.operations import Enqueue
from kvtwist.client.queues.claiming.job_writes import Removal
from kvtwist.client.queues.enqueue import commit_jobs
from kvtwist.client.queues.model.failures import ChildError
from kvtwist.client.queues.model.lifecycle import Event
from kvtwist.client.records import Record

_TUPLES: Final = (Record, Removal, errors.FailedCondition)
_DATACLASSES: Final = (
    *(operations.Put, operations.Delete, operations.Increment, operations.Touch, operations.Get),
    *(operations.Condition, operations.Fence, Enqueue),
)
_ERRORS: Final[dict[str, Any]] = {
    each.__name__: each
    for each in (*vars(errors).values(), ChildError, TypeError, ValueError, RuntimeError, Exception)
    if isinstance(each, type) and issubclass(each, Exception)
}


def encode(*message: object) -> bytes:
    return json.dumps(_plain(message)).encode() + b"\n"


def decode(line: bytes | bytearray) -> Any:
    return _rebuilt(json.loads(line))


def _plain(value: Any) -> object:
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, bytes):
        return ["bytes", b64encode(value).decode()]
    if isinstance(value, Event):
        return ["Event", value.value]
    if isinstance(value, timedelta | Real):
        return operations.checked_seconds("a duration", value)
    for kind in type(value).__mro__:
        if kind in (tuple, list, frozenset, *_TUPLES):
            return [kind.__name__, *map(_plain, value)]
        if kind in _DATACLASSES:
            parts = [getattr(value, each.name) for each in fields(kind) if each.compare]
            return [kind.__name__, *map(_plain, parts)]
        if _ERRORS.get(kind.__name__) is kind:
            cause = value.__cause__ if isinstance(value.__cause__, errors.KvtwistError) else None
            parts = [kind.__name__, value.args, [*vars(value).items()], cause]
            return ["error", *map(_plain, parts)]
    return str(value)  # a detail of an error


def _rebuilt(value: Any) -> Any:
    return _BUILDERS[value[0]](*map(_rebuilt, value[1:])) if isinstance(value, list) else value


def _error(name: str, arguments: Any, attributes: Any, cause: Exception | None) -> Exception:
    error: Exception = _ERRORS[name].__new__(_ERRORS[name])
    error.args, error.__cause__ = arguments, cause
    vars(error).update(attributes)
    return error


def _enqueue(*parts: Any) -> Enqueue:
    enqueue = Enqueue(*parts, _commit=commit_jobs)
    enqueue._warning.dismiss()
    return enqueue


_BUILDERS: Final[dict[str, Callable[..., Any]]] = {
    **{each.__name__: each for each in (*_TUPLES, *_DATACLASSES, Event)},
    "bytes": b64decode,
    "tuple": lambda *items: items,
    "list": lambda *items: [*items],
    "frozenset": lambda *items: frozenset(items),
    "error": _error,
    "Enqueue": _enqueue,
}
