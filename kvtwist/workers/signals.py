"""What signals do to a worker process.

========  =====================================  ==============================================
stage     SIGTERM and Ctrl-C                     SIGHUP, unless the application has a handler
========  =====================================  ==============================================
starting  exit with 0                            ends the process, which has no job yet
serving   begin the grace time, and then end it  takes no more jobs, and waits for the others
exiting   exit at once                           nothing
========  =====================================  ==============================================

A child of the pool that is ready obeys only its guard: see `kvtwist.workers.pool.child`.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf

from kvtwist.blocking.signals import STOP_SIGNALS, handling_signals, unhandled_hangup
from kvtwist.workers import child_invocation
from kvtwist.workers.group import Group

_grace_ends: list[float] = []


def grace_end_seconds() -> float:
    """Return when the grace time ends, by `time.monotonic`. Without a signal, it never does."""
    return min(_grace_ends, default=inf)


@contextmanager
def starting() -> Iterator[None]:
    """Exit with 0 at a signal in this block. Handlers that the application sets in it stay."""
    # A child ends by the signal instead, which tells its worker that the import has not failed.
    with handling_signals(lambda *_: os._exit(0), () if child_invocation.CHILD else STOP_SIGNALS):
        before = {number: signal.getsignal(number) for number in STOP_SIGNALS}
        yield
        after = {number: signal.getsignal(number) for number in STOP_SIGNALS}
    for number, handler in after.items():
        if handler is not before[number]:
            signal.signal(number, handler)


@contextmanager
def serving(grace_seconds: float) -> Iterator[Callable[[Group], Group]]:
    """Pass the signals in this block to a group, also those that come before it exists.

    Call the yielded function with that group, on its event loop.
    """
    _grace_ends.clear()
    received = deque[int]()
    wake: Callable[[], object] | None = None

    def signalled(number: int, _: object) -> None:
        received.append(number)
        if number in STOP_SIGNALS:
            _grace_ends.append(time.monotonic() + (0 if _grace_ends else grace_seconds))
        if wake is not None:
            wake()

    def obey(group: Group) -> None:
        while received:
            if received.popleft() in STOP_SIGNALS:
                group.stop()
            else:
                group.drain()

    def connect(group: Group) -> Group:
        nonlocal wake
        wake = partial(asyncio.get_running_loop().call_soon_threadsafe, obey, group)
        wake()
        return group

    with handling_signals(signalled, (*STOP_SIGNALS, *unhandled_hangup())):
        yield connect


def exiting(code: int) -> None:
    """From now on, exit with *code* at a signal. Call this on the main thread."""
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: os._exit(code))
    for number in unhandled_hangup():
        signal.signal(number, lambda *_: None)
