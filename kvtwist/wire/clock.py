"""The clocks that nodes and clients measure elapsed time with (T1).

Twisted's reactor uses ``time.time``. If somebody sets the wall clock back by an hour, every timer
waits an hour longer. `make_monotonic` changes that in a process that belongs to a node. A node
inside another program must not change the reactor. Such a node measures at least its own durations
with ``time.monotonic``.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

from twisted.internet.interfaces import IReactorCore
from twisted.logger import Logger

_log = Logger(namespace="kvtwist.node")

_SAME_CLOCK_SECONDS = 1.0

_warned: WeakSet[Any] = WeakSet()
"""The reactors with a warning in the log, so that each gets only one."""


def make_monotonic(reactor: Any) -> None:
    """Make *reactor* use monotonic time.

    :raises RuntimeError: when it already has timers. They use the other clock, and would never
        fire.
    """
    if reactor.seconds is time.monotonic:
        return
    if reactor.getDelayedCalls():
        raise RuntimeError("the reactor has timers already: its clock cannot be changed any more")
    reactor.seconds = time.monotonic


def elapsed_clock(reactor: Any) -> Callable[[], float]:
    """A function that returns the time in seconds. Only differences between its results matter.

    It is the reactor's own clock. If that is the wall clock, it is ``time.monotonic``, and the log
    gets a warning.
    """
    if abs(reactor.seconds() - time.time()) > _SAME_CLOCK_SECONDS:
        seconds: Callable[[], float] = reactor.seconds
        return seconds
    if reactor not in _warned:
        _warned.add(reactor)
        _log.warn(
            "this reactor's timers follow the wall clock: when it is set back, kvtwist's timeouts "
            "wait that much longer. Set reactor.seconds = time.monotonic before the first timer"
        )
    return time.monotonic


class Ticker:
    """Calls a function regularly, from its start until its stop.

    Twisted's ``LoopingCall`` imports the global reactor. That would keep an asyncio program from
    installing another one.
    """

    def __init__(self, reactor: Any, seconds: float, call: Callable[[], object]) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._call = call
        self._timer: Any = None

    @property
    def is_running(self) -> bool:
        return self._timer is not None

    def start(self) -> None:
        """Make the first call after one interval. If it runs already, nothing changes."""
        if self._timer is None:
            self._timer = self._reactor.callLater(self._seconds, self._tick)

    def stop(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _tick(self) -> None:
        # Before the call, which may stop the ticker, or fail.
        self._timer = self._reactor.callLater(self._seconds, self._tick)
        self._call()


def lease_clock(reactor: Any) -> Callable[[], float]:
    """A function that returns the time in seconds, and also counts while the machine sleeps.

    A lease on another machine ends during that time. Timers and ``time.monotonic`` stand still then
    on Linux. A simulated reactor has its own clock.
    """
    if IReactorCore.providedBy(reactor):
        return _seconds_with_sleep
    seconds: Callable[[], float] = reactor.seconds
    return seconds


def _seconds_with_sleep() -> float:
    if sys.platform == "win32":
        seconds = time.monotonic()  # counts the sleep there
    else:
        # On macOS CLOCK_MONOTONIC counts the sleep, and time.monotonic does not.
        seconds = time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
    return seconds
