"""Limits the time for which a node reads from its clients in one reactor iteration.

Even parsing and refusing requests can take all of a node's time, and one read of 64 KiB can contain
1,700 of them. So a connection handles one read for `SLICE_SECONDS`, and all connections together
get `READ_SECONDS`. One that has more waits in this queue, and reads nothing meanwhile. Those
that have lately used the least go first, so that a flood from others costs no client its locks.

Connections of other members never wait. Without their messages, the followers would take a leader
for dead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

READ_SECONDS: Final = 0.15
"""The time for all reads from clients in one iteration. More delays the node's heartbeats and
commits. With less, requests stay unread in the sockets, where the node cannot even refuse them."""
SLICE_SECONDS: Final = 0.02
"""The time for one read while no other connection waits."""
CROWDED_SLICE_SECONDS: Final = 0.002
"""The time for a read while other connections wait. One reactor iteration can have many reads."""
LATE_SECONDS: Final = 0.3
"""A connection is late after so long without reading its socket, and its requests then wait for
admission. With less, an ordinary burst would pay for a second queue."""
OVERDUE_SECONDS: Final = 1.0
"""In a flood, a connection in `RunQueue.on_overdue` is closed after so long without a read. With
more, the node parses attempts that have timed out."""
FLOOD_CONNECTIONS_MIN: Final = 16
"""So many waiting connections are a flood."""
DECAY: Final = 0.9
"""In each iteration, the time that a connection has used counts less by this factor."""
FORGOTTEN_SECONDS: Final = 1e-4
"""A connection whose used time has decayed to this is forgotten."""


class RunQueue:
    """The waiting connections.

    :ivar total_seconds: the duration of all reads so far.
    :ivar is_exhausted: whether new reads must wait for a later iteration.
    :ivar is_late: whether the connection that is being resumed is late (`LATE_SECONDS`).
    :ivar on_overdue: maps the *resume* of a connection to a function that closes it. The queue
        calls that if many connections wait, and this one was not read for `OVERDUE_SECONDS`.
    """

    def __init__(self, reactor: Any, seconds: Callable[[], float]) -> None:
        self._reactor = reactor
        self._seconds = seconds
        self._waiting: dict[Callable[[], None], float] = {}  # with the start of the wait
        self._used_seconds: dict[Callable[[], None], float] = {}
        self.on_overdue: dict[Callable[[], None], Callable[[], None]] = {}
        self._slice_seconds = SLICE_SECONDS
        self._began = self._spent_seconds = self.total_seconds = 0.0
        self._has_timer = self.is_exhausted = self.is_late = False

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
        self._waiting.setdefault(resume, self._seconds())
        self._slice_seconds = CROWDED_SLICE_SECONDS
        self._set_timer()

    def _set_timer(self) -> None:
        if not self._has_timer:
            self._has_timer = True
            self._reactor.callLater(0, self._next_iteration)

    def _next_iteration(self) -> None:
        """Begin a reactor iteration: decide which waiting connections read, and for how long.

        1. In a flood, close the connections in `on_overdue` that have waited too long.
        2. Let the time that each connection has used decay.
        3. Resume the connections, those that have used the least first, until `READ_SECONDS` are
           spent. A light connection gets a whole slice, and the others share one.
        """
        self._spent_seconds, self._has_timer, self.is_exhausted = 0.0, False, False
        # Clients without busy notices retry faster than the node can read their expired attempts.
        # Closing the connection discards those attempts.
        if len(self._waiting) >= FLOOD_CONNECTIONS_MIN:
            long_ago = self._seconds() - OVERDUE_SECONDS
            for resume, began in [*self._waiting.items()]:
                # Only a connection that has registered for it is dropped. All others wait on.
                if began < long_ago and resume in self.on_overdue:
                    del self._waiting[resume]
                    self.on_overdue.pop(resume)()
        count, past = len(self._waiting), self._used_seconds
        used = self._used_seconds = {
            each: DECAY * seconds for each, seconds in past.items() if seconds > FORGOTTEN_SECONDS
        }
        # Light means under half of the mean. With the mean itself, about half of the connections of
        # an even flood would get whole slices; with much less, hardly any bystander would.
        light_seconds = sum(used.values()) / max(1, 2 * len(used))
        try:
            for resume in sorted(self._waiting, key=lambda each: used.get(each, 0.0)):
                if self.is_exhausted:
                    break
                seconds, before = used.get(resume, 0.0), self.total_seconds
                shared_seconds = max(CROWDED_SLICE_SECONDS, SLICE_SECONDS / count)
                self._slice_seconds = SLICE_SECONDS if seconds < light_seconds else shared_seconds
                began = self._waiting.pop(resume)
                self.is_late = self._seconds() > began + LATE_SECONDS
                resume()
                # A connection that waits again has only handled buffered bytes, and not read its
                # socket. It keeps its old start time, so that it can become overdue.
                if resume in self._waiting:
                    self._waiting[resume] = began
                used[resume] = seconds + self.total_seconds - before
        finally:
            self.is_late = False
            self._slice_seconds = CROWDED_SLICE_SECONDS if self._waiting else SLICE_SECONDS
            # This runs after an exception too: nothing else would resume the paused connections.
            if self._waiting:
                self._set_timer()
            # The contention is over, so past use must not count in the next one.
            elif not self.is_exhausted:
                used.clear()
