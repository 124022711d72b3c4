"""The timeout of a stream: it counts silence, not the total time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred

from kvtwist.errors import KvtwistError

LOOK_SECONDS: Final = 1.5
"""A stream is silent if it brings nothing between two looks. Heartbeats come more often."""

IsBusy: TypeAlias = Callable[[float], Awaitable[bool]]
"""Whether to go on after so many seconds of silence. An error means no."""


class Silence:
    """Calls *give_up* when a stream is silent without a reason."""

    def __init__(self, reactor: Any, is_busy: IsBusy, give_up: Callable[[], None]) -> None:
        self._reactor = reactor
        self._is_busy = is_busy
        self._give_up = give_up
        self._heard_seconds = reactor.seconds()
        self._has_heard = self._is_stopped = False
        self._timer = reactor.callLater(LOOK_SECONDS, self._look)

    def hear(self) -> None:
        self._heard_seconds, self._has_heard = self._reactor.seconds(), True

    def stop(self) -> None:
        """A question that is under way goes on: cancelling it would close a shared connection."""
        self._is_stopped = True
        if self._timer.active():
            self._timer.cancel()

    def _look(self) -> None:
        Deferred.fromCoroutine(self._decide())

    async def _decide(self) -> None:
        is_busy = False
        if not self._has_heard:
            with suppress(KvtwistError):
                is_busy = await self._is_busy(self._reactor.seconds() - self._heard_seconds)
        if self._is_stopped:
            return
        if is_busy or self._has_heard:
            self._has_heard = False
            self._timer = self._reactor.callLater(LOOK_SECONDS, self._look)
        else:
            self._give_up()
