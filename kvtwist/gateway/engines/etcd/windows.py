"""Divides a scan into ranges with few keys.

To fill ``count``, etcd walks its index over a whole range, whatever ``limit`` is. So a scan asks
only for a *window*: the next keys that share their first *depth* bytes. The depth goes up after a
window with too many keys, and down after an empty one.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvtwist.core.state.scan import after_prefix
from kvtwist.gateway.engines.etcd.messages import Body, key_of, span
from kvtwist.gateway.engines.etcd.reverse_window import ReverseWindow

KEYS_MAX: Final = 4096
DEPTH_MAX: Final = 256
"""Each byte of depth can take an empty request on the way back."""
REMEMBERED: Final = 64
"""So many of the latest pages pass their depth on to the next page of their scan."""


class Window:
    """The position of one page in the range from *first* up to *last*, which is not included.

    :ivar start: all keys before it have been read.
    """

    def __init__(self, first: bytes, last: bytes, depth: int) -> None:
        self.first = self.start = first
        shared = next(
            (at for at, byte in enumerate(last) if first[at : at + 1] != bytes([byte])), 0
        )
        self.depth = max(depth, shared)
        self._last = last

    @property
    def end(self) -> bytes:
        return min(after_prefix(self.start[: self.depth]) or self._last, self._last)

    @property
    def is_over(self) -> bool:
        return self.start >= self._last

    def leads_to(self, first: bytes, last: bytes) -> bool:
        """Whether that range may be the next page of its scan, which may have skipped a folder."""
        return self.first <= first <= self.start or (self.start < first and last == self._last)

    def ranges(self, limit: int) -> list[Body]:
        """What to ask etcd next, for up to *limit* entries."""
        return [span(self.start, self.end, limit=limit)]

    def move(self, answers: list[Body]) -> list[Body]:
        """Take the answers to `ranges`. Returns the next entries of the scan."""
        (answer,) = answers
        found: list[Body] = answer.get("kvs", [])
        count = int(answer.get("count", 0))
        self.start = key_of(found[-1]) + b"\0" if answer.get("more") else self.end
        if count > KEYS_MAX:
            self.depth = min(self.depth + 1, DEPTH_MAX)
        elif not count:
            self.depth = max(min(self.depth, len(self.start)) - 1, 0)
        return found


class Windows:
    """Remembers the scan windows of the latest pages."""

    def __init__(self) -> None:
        self._latest: deque[Window] = deque(maxlen=REMEMBERED)
        self._latest_reverse: deque[ReverseWindow] = deque(maxlen=REMEMBERED)

    def open(self, first: bytes, last: bytes, reverse: bool) -> Window | ReverseWindow:
        if reverse:
            self._latest_reverse.appendleft(ReverseWindow(first, last, self._latest_reverse))
            return self._latest_reverse[0]
        depth = next((each.depth for each in self._latest if each.leads_to(first, last)), 0)
        window = Window(first, last, depth)
        self._latest.appendleft(window)
        return window
