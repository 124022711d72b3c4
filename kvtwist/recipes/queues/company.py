"""The jobs that run in one process. A crash loses them all, so it proves nothing against any.

1. A job's note says that it runs *alone* only while that is true. Only then does a crash count.
2. Once two workers have wanted or run jobs at a time, the process says so of no job that begins,
   except by rule 3. To take it back can fail: ``done`` may have locked the note.
3. A *suspect* closes the door: it waits until the others have ended, and none begins beside it.
   Both waits are bounded, because a job may itself wait for another.

Clients on different event loops know nothing of each other.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Final
from weakref import WeakKeyDictionary

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.core.backoff import backoff
from kvtwist.recipes.context import Context

PATIENCE_SECONDS: Final = 30.0
PATIENCE_SECONDS_MAX: Final = 600.0
"""The bound of each wait. It doubles with each lost attempt."""


@dataclass(slots=True, eq=False)
class Seat:
    """One job, from before its claim.

    :ivar mark: writes `is_alone` into its note; ``None`` until it is claimed.
    """

    is_alone: bool
    mark: Callable[[], Awaitable[None]] | None = None


class Company:
    """:ivar is_shared: rule 2."""

    def __init__(self) -> None:
        self.is_shared = False
        self._seekers = 0
        self._seats: dict[Seat, None] = {}
        self._suspect: Seat | None = None
        self._closed_seconds = -inf
        self._waiting: list[Deferred[None]] = []

    @contextmanager
    def seeking(self) -> Generator[None]:
        """A worker wants a job."""
        self.is_shared |= bool(self._seekers or self._seats)
        self._seekers += 1
        try:
            yield
        finally:
            self._seekers -= 1

    def is_open(self, context: Context) -> bool:
        return self._suspect is None or context.seconds() >= self._closed_seconds

    async def wait_until_open(self, context: Context) -> None:
        while not self.is_open(context):
            await self._change(context, self._closed_seconds)

    def sit_down(self, is_suspect: bool) -> Seat:
        """The door must be open."""
        seat = Seat(not self._seats and (is_suspect or not self.is_shared))
        self._seats[seat] = None
        if is_suspect:
            self._suspect, self._closed_seconds = seat, inf
        return seat

    async def begin(self, context: Context, seat: Seat, times: int) -> None:
        """The job is claimed, and runs next.

        :param times: how often it was a suspect before.
        """
        if seat is self._suspect:
            seconds = backoff(times, PATIENCE_SECONDS, PATIENCE_SECONDS_MAX)
            end_seconds = context.seconds() + seconds
            while len(self._seats) > 1 and context.seconds() < end_seconds:
                await self._change(context, end_seconds)
            if len(self._seats) == 1:
                await _mark(seat, True)
            self._closed_seconds = context.seconds() + seconds
            self._changed()
        if len(self._seats) > 1:
            for each in [each for each in self._seats if each.is_alone]:
                await _mark(each, False)

    def leave(self, seat: Seat) -> None:
        self._seats.pop(seat, None)
        if self._suspect is not None:
            self._suspect = None if seat is self._suspect else self._suspect
            self._changed()

    def _changed(self) -> None:
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            if not each.called:
                each.callback(None)

    async def _change(self, context: Context, end_seconds: float) -> None:
        waiting: Deferred[None] = Deferred()
        self._waiting = [each for each in self._waiting if not each.called] + [waiting]
        if end_seconds < inf:
            waiting.addTimeout(max(0.0, end_seconds - context.seconds()), context.reactor)
        with suppress(TimedOut):
            await waiting


async def _mark(seat: Seat, is_alone: bool) -> None:
    if seat.mark is not None and seat.is_alone != is_alone:
        seat.is_alone = is_alone
        await seat.mark()


_companies: WeakKeyDictionary[Any, Company] = WeakKeyDictionary()


def company_of(context: Context) -> Company:
    loop = getattr(context.reactor, "loop", context.reactor)
    return _companies.get(loop) or _companies.setdefault(loop, Company())
