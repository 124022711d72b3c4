"""A semaphore whose queue may be long."""

from __future__ import annotations

from twisted.internet.defer import DeferredSemaphore

from kvtwist.runtime.drain import Drain


class Semaphore(DeferredSemaphore):
    """Passes tokens on in a loop. Twisted recurses: if some hundred waiters fail at once, as after
    a shutdown, the stack overflows and a token can be lost for ever."""

    def __init__(self, tokens: int) -> None:
        super().__init__(tokens)
        self._released: Drain[DeferredSemaphore] = Drain(DeferredSemaphore.release)

    def release(self) -> None:
        self._released.extend((self,))
