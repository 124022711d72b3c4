"""Calls the program's functions. The blocking client runs them on other threads than its own."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.client.kv.updating.pending_records import call_with_records

_Result = TypeVar("_Result")


class Elsewhere(Deferred[tuple[Any]]):
    """Stands for the result of a function that runs on another thread."""


class ForEach(partial[Elsewhere]):
    """Stands for a function that another thread calls with items of an iterator. That thread
    advances the iterator, and stops at an exception, or when its turn is over."""


async def result_of_call(function: Callable[[Any], _Result], argument: object) -> _Result:
    result: _Result = call_with_records(function, argument)
    if isinstance(result, Elsewhere):
        (result,) = await result
    return result
