"""Limits the time for which a node reads from its clients in one reactor iteration.

Even parsing and refusing requests can take all of a node's time, and one read of 64 KiB can contain
1,700 of them. So a connection handles one read for `SLICE_SECONDS`, and all connections together
get `READ_SECONDS`. One that has more waits in this queue, and reads nothing meanwhile.

Connections of other members never wait. Without their messages, the followers would take a leader
for dead.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final

READ_SECONDS: Final = 0.15
SLICE_SECONDS: Final = 0.02
CROWDED_SLICE_SECONDS: Final = 0.002
"""The time for a read while other connections wait. One reactor iteration can have many reads."""


class RunQueue:
    """The waiting connections.

    :ivar total_seconds: the duration of all reads so far.
    :ivar is_exhausted: whether new reads must wait for a later iteration.
    """

    def __init__(self, reactor: Any, seconds: Callable[[], float]) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._waiting: OrderedDict[Callable[[], None], None] = OrderedDict()
        self._slice_seconds = SLICE_SECONDS
        self._began = self._spent_seconds = self.total_seconds = 0.0
        self._has_timer = self.is_exhausted = False

    def begin(self) -> None:
        """A connection starts to handle requests."""
        self._began = self._seconds()

    def is_over(self) -> bool:
        """Whether the time of this connection is over."""
        return self._seconds() > self._began + self._slice_seconds

    def end(self) -> None:
        """The connection stops handling requests."""
        seconds = self._seconds() - self._began
        self.total_seconds += seconds
        self._spent_seconds += seconds
        if self._spent_seconds > SLICE_SECONDS:  # a timer for each read would cost too much
            self.is_exhausted = self._spent_seconds > READ_SECONDS
            self._set_timer()

    def wait(self, resume: Callable[[], None]) -> None:
        """Call *resume* once, when the connection may continue."""
        self._waiting[resume] = None
        self._slice_seconds = CROWDED_SLICE_SECONDS
        self._set_timer()

    def _set_timer(self) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._reactor.callLater(0, self._next_iteration)

    def _next_iteration(self) -> None:
        self._spent_seconds, self._has_timer, self.is_exhausted = 0.0, False, False
        count = len(self._waiting)
        try:
            for _ in range(count):
                if self.is_exhausted:
                    break
                self._slice_seconds = max(CROWDED_SLICE_SECONDS, SLICE_SECONDS / count)
                self._waiting.popitem(last=False)[0]()
        finally:
            self._slice_seconds = CROWDED_SLICE_SECONDS if self._waiting else SLICE_SECONDS
            if self._waiting:
                self._set_timer()
