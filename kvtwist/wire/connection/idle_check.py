"""Finds connections whose peer does nothing, by a look every few seconds.

In: what the peer has sent since the last look. Out: the reason to close the connection, if there is
one. There are two:

* The peer sends nothing for a long time. That does not count while this end works on a request of
  the peer, or while the peer reads what it gets.
* The peer has begun a box and sends it too slowly. For a box in fragments, the average speed since
  its beginning counts, because other boxes may come between its fragments.
"""

from __future__ import annotations

from typing import NamedTuple

from kvtwist.wire.amp.boxes import BoxReader
from kvtwist.wire.codecs.fragments import FRAGMENT_BYTES_MAX
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.reader import BoxDispatcher

BETWEEN_BYTES_MAX = 2 * FRAGMENT_BYTES_MAX
"""How much a kvtwist peer can send between two fragments of a box, at most. These are a burst of
small boxes, and a part of the next fragment."""


class _Observation(NamedTuple):
    """What the last look saw.

    :ivar inside: the numbers of the unfinished boxes, or ``None``. The first is a normal box, the
        second one comes in fragments.
    :ivar quiet_looks: how many whole intervals the peer was idle. It starts at -1, because the
        first interval of a connection is not a whole one.
    """

    read_bytes: int = 0
    inside: tuple[int | None, int | None] = (None, None)
    quiet_looks: int = -1


class IdleCheck:
    """Observes the peer of one connection.

    :ivar reads: how often bytes have arrived.
    :ivar read_bytes: how many bytes have arrived.
    :ivar has_taken: whether the transport has sent everything at least once since the last look.
    """

    def __init__(self, limits: ConnectionLimits) -> None:
        self._limits = limits
        self._last = _Observation()
        self.reads = 0
        self.read_bytes = 0
        self.has_taken = False
        self._joined: int | None = None
        self._joined_from_bytes = 0
        self._joined_seconds = 0.0

    def reason_to_close(
        self, interval_seconds: float, dispatcher: BoxDispatcher, is_busy: bool, is_paused: bool
    ) -> str:
        """Return why the connection must be closed, or an empty text if it may stay open.

        Call it every *interval_seconds*. It first checks whether an unfinished box arrives too
        slowly, because that box holds memory. Then it checks whether the peer has been idle for too
        long.

        :param is_busy: whether this end works on a request of the peer.
        :param is_paused: whether this end does not read now, so that no box can make progress.
        """
        before, limits = self._last, self._limits
        progress_bytes = self.read_bytes - before.read_bytes
        # A peer that waits for an answer, or reads a long one, sends nothing but is not idle.
        is_quiet = not (progress_bytes or is_busy or self.has_taken)
        self.has_taken = False
        # While this end does not read, an unfinished box is not the fault of the peer.
        inside = (
            (None, None)
            if is_paused
            else (_begun(dispatcher.reader), _begun(dispatcher.joiner.reader))
        )
        now = _Observation(self.read_bytes, inside, before.quiet_looks + 1 if is_quiet else 0)
        self._last = now
        # Other boxes may come between fragments, so the total progress can hide a stalled box.
        is_late = self._is_joined_box_late(
            interval_seconds, inside[1], dispatcher.joiner.read_bytes
        )
        pairs = zip(before.inside, now.inside, strict=True)
        # Only a box that was unfinished at both looks has had a whole interval to arrive.
        is_same_box = any(old is not None and old == new for old, new in pairs)
        if is_late or (
            is_same_box and progress_bytes < limits.box_bytes_per_second_min * interval_seconds
        ):
            return f"under box_bytes_per_second_min={limits.box_bytes_per_second_min}"
        if now.quiet_looks * interval_seconds >= limits.idle_seconds_max:
            return f"over idle_seconds_max={limits.idle_seconds_max}"
        return ""

    def _is_joined_box_late(
        self, interval_seconds: float, number: int | None, read_bytes: int
    ) -> bool:
        """Whether the box with this *number*, which comes in fragments, is too slow."""
        if number is None or number != self._joined:
            self._joined, self._joined_from_bytes, self._joined_seconds = number, read_bytes, 0.0
            return False
        self._joined_seconds += interval_seconds
        least_bytes = self._limits.box_bytes_per_second_min * self._joined_seconds
        return read_bytes - self._joined_from_bytes < least_bytes - BETWEEN_BYTES_MAX


def _begun(reader: BoxReader) -> int | None:
    """The number of the unfinished box, or ``None``."""
    return reader.boxes if reader.is_inside_box else None
