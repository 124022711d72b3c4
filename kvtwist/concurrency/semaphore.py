"""A semaphore whose queue may be long."""

from __future__ import annotations

from twisted.internet.defer import DeferredSemaphore


class Semaphore(DeferredSemaphore):
    """Passes tokens on in a loop. Twisted recurses: if some hundred waiters fail at once, as after
    a shutdown, the stack overflows and a token can be lost for ever."""

    def __init__(self, tokens: int) -> None:
        super().__init__(tokens)
        self._released = 0

    def release(self) -> None:
        self._released += 1
        if self._released > 1:
            return
        try:
            while self._released:
                super().release()
                self._released -= 1
        finally:
            self._released = 0
