"""Shares reads among all open pages. It has no timer, so nothing is read without a page."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final, Generic, TypeVar

from kvtwist.errors import KvtwistError
from kvtwist.runtime.waiting import SingleFlight

REFRESH_SECONDS: Final = 2.0
"""No read is repeated sooner. An error is kept for exactly this long."""

_Value = TypeVar("_Value")


class CachedRead(Generic[_Value]):
    """The latest outcome of *read*. An error replaces the value, so it never hides behind one.

    :ivar took_seconds: the duration of the latest read.
    """

    _outcome: _Value | KvtwistError

    def __init__(self, seconds: Callable[[], float], read: Callable[[], Awaitable[_Value]]) -> None:
        self.took_seconds = 0.0
        self._seconds = seconds
        self._read = read
        self._reading: SingleFlight[None] = SingleFlight()
        self._ended_seconds = -inf

    @property
    def age_seconds(self) -> float:
        return self._seconds() - self._ended_seconds

    async def get(self, age_seconds_max: float = 0) -> _Value:
        age_seconds = self.age_seconds
        if age_seconds >= REFRESH_SECONDS and (
            age_seconds >= age_seconds_max or isinstance(self._outcome, KvtwistError)
        ):
            await self._reading.run(None, self._refresh)
        if isinstance(self._outcome, KvtwistError):
            raise self._outcome
        return self._outcome

    async def _refresh(self) -> None:
        began_seconds = self._seconds()
        try:
            self._outcome = await self._read()
        except KvtwistError as error:
            self._outcome = error
        self._ended_seconds = self._seconds()
        self.took_seconds = self._ended_seconds - began_seconds
