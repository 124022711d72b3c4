"""One timer for the regular messages of many connections.

For an idle process, waking up costs more than a message: the caches of the processor are cold. With
one timer the sender wakes up once, and so does each receiver.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from twisted.logger import Logger

from kvtwist.wire.clock import Ticker
from kvtwist.wire.write_batch import WriteBatch

_log = Logger(namespace="kvtwist.wire")


class SharedTicker:
    """Calls several functions regularly. Their messages leave in one write for each connection.

    The timer runs only while there are functions.
    """

    def __init__(self, reactor: Any, seconds: float, write_batch: WriteBatch | None) -> None:
        self._ticker = Ticker(reactor, seconds, self._tick)
        self._write_batch = write_batch or WriteBatch()
        self._calls: dict[Callable[[], None], None] = {}  # an ordered set

    def add(self, call: Callable[[], None]) -> None:
        """The first call comes after one interval at the latest."""
        self._calls[call] = None
        self._ticker.start()

    def remove(self, call: Callable[[], None]) -> None:
        self._calls.pop(call, None)
        if not self._calls:
            self._ticker.stop()

    def _tick(self) -> None:
        self._write_batch.run(self._call_all)

    def _call_all(self) -> None:
        for call in tuple(self._calls):
            try:
                if call in self._calls:  # an earlier call may have removed it
                    call()
            except Exception:  # the other connections need their messages, too
                _log.failure("a bug: a regular message was not sent")
