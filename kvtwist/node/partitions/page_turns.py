"""The queue of the pages that scans read at one node."""

from __future__ import annotations

from twisted.internet.defer import DeferredSemaphore

from kvtwist.node.partitions.interface import PAGES_AT_ONCE


class PageTurns(DeferredSemaphore):
    """Passes turns on in a loop. Twisted recurses: if some hundred pages fail at once, as when
    their replica has gone, the stack overflows and a turn can be lost for ever."""

    def __init__(self) -> None:
        super().__init__(PAGES_AT_ONCE)
        self._ended = 0

    def release(self) -> None:
        self._ended += 1
        if self._ended == 1:
            while self._ended:
                super().release()
                self._ended -= 1
