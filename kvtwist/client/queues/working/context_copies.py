"""Copies the values of context variables for a job, and names those that jobs still share."""

from __future__ import annotations

import dataclasses
import datetime
import ipaddress
import re
import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from enum import Enum
from itertools import islice
from logging import Logger
from numbers import Number
from pathlib import PurePath
from typing import Any, Final, TypeAlias
from uuid import UUID

from kvtwist.client.log import Log, StandardLog

ASGIREF: Final = "asgiref.local"
"""The name of all variables of Django, most of which it fills again on each thread."""
INSPECTED_ITEMS_MAX: Final = 1000
"""Bounds the search for a mutable object in an immutable container."""

ReportShared: TypeAlias = Callable[[Sequence[str]], None]

_HARMLESS: Final = (
    *(types.NoneType, types.EllipsisType, Number, str, bytes, range, Enum, UUID, PurePath),
    *(datetime.date, datetime.time, datetime.timedelta, datetime.tzinfo, re.Pattern),
    *(ipaddress.IPv4Address, ipaddress.IPv6Address, ipaddress.IPv4Network, ipaddress.IPv6Network),
    # These are global to the process, with or without a variable.
    *(type, types.FunctionType, types.BuiltinFunctionType, types.ModuleType, Logger),
)
_HARMLESS_NAMES: Final = {
    "builtins.object",
    "builtins.PyCapsule",
    "opentelemetry.context.context.Context",  # a dict that refuses changes
    "_py_warnings._GlobalContext",  # stands for the filters of the whole process
}
_COPIED_AT_WRITE: Final = ("werkzeug.Local", "format_options")
"""Prefixes of variables whose list or dict never changes in place. The second is numpy's."""


class SharingWarning:
    """The warning of ``work`` about shared objects, which names each variable once.

    :param log: a client's log, for a caller on its event loop. The default is ``logging``.
    """

    def __init__(self, log: Log | None = None) -> None:
        self._log = log or StandardLog()
        self._named: set[str] = set()

    def __call__(self, names: Sequence[str]) -> None:
        if new := {*names} - self._named:
            self._named |= new
            self._log.report(
                "jobs share the mutable objects in these context variables:",
                f"{', '.join(sorted(new))}. One job's changes reach the others. Set the variables "
                "only in a job scope, or pass --empty-context (empty_context=True)",
            )


def copy_values(report: ReportShared | None) -> None:
    """Replace each value of the current context with a copy, if its class defines ``__copy__``.

    :param report: gets the variables that still share a mutable object. Without it, no value is
        inspected.
    """
    copies: dict[int, object] = {}  # variables with one object also get one copy
    for value in (originals := copy_context()).values():
        if id(value) not in copies and (copy := getattr(type(value), "__copy__", None)):
            with suppress(Exception):  # some classes define the method to refuse copies
                if value.__class__ is type(value):  # a proxy would copy its present target
                    copies[id(value)] = copy(value)
    for variable, value in originals.items():
        if id(value) in copies:
            variable.set(copies[id(value)])
    if report is None:
        return
    shared = []
    for variable, value in originals.items():
        if _has_mutable(_items(value)) if id(value) in copies else _can_leak(variable.name, value):
            shared.append(re.sub(r"<\d+>", "", variable.name))  # an address differs in each child
    if shared:
        report(shared)


def _items(value: Any) -> Iterable[Any]:
    """Return the items that a standard container shares with its copies."""
    if type(value).__module__ != "collections":
        return ()
    return islice(value.values() if isinstance(value, Mapping) else value, INSPECTED_ITEMS_MAX)


def _can_leak(name: str, value: Any) -> bool:
    if name == ASGIREF:
        return False
    if name.startswith(_COPIED_AT_WRITE) and type(value) in (dict, list):
        return _has_mutable(value.values() if type(value) is dict else value)
    return _has_mutable([value])


def _has_mutable(values: Iterable[Any]) -> bool:
    pending = [*values]
    for _ in range(INSPECTED_ITEMS_MAX):
        if not pending:
            break
        kind = type(value := pending.pop())  # `isinstance` would evaluate a lazy object
        if issubclass(kind, _HARMLESS) or f"{kind.__module__}.{kind.__name__}" in _HARMLESS_NAMES:
            continue
        if issubclass(kind, tuple | frozenset):
            pending.extend(value)
        elif kind is types.MappingProxyType:
            pending.extend(value.values())
        elif getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
            pending.extend(getattr(value, each.name, None) for each in dataclasses.fields(kind))
        else:
            return True
    return False
