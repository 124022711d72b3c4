"""Awaits several Deferreds."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from twisted.internet.defer import Deferred, FirstError, gatherResults

_Result = TypeVar("_Result")


async def all_of(asked: Iterable[Deferred[_Result]]) -> list[_Result]:
    """All results, or the first error. A cancellation stays a `CancelledError`."""
    try:
        return await gatherResults(list(asked), consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
