"""Carries deliveries from the client's I/O thread to the thread that drains a connection."""

from __future__ import annotations

import os
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TypeAlias

Delivery: TypeAlias = Callable[[], bool]
"""Calls a consumer, and returns true. It returns false if the consumer no longer wants that."""


class Inbox:
    """:ivar bell: is readable while a delivery waits, so that an event loop can wait for it."""

    def __init__(self) -> None:
        self._deliveries: deque[Delivery] = deque()
        self.bell, self._button = socket.socketpair()
        self._button.setblocking(False)
        self._pid = os.getpid()

    @property
    def is_own(self) -> bool:
        """Whether this process has made it. A forked child shares its parent's event loop."""
        return os.getpid() == self._pid

    def post(self, delivery: Delivery) -> None:
        """Any thread may call this."""
        self._deliveries.append(delivery)
        self._ring()

    def fail(self, error: BaseException) -> None:
        """Have *error* raised in the thread that drains the connection."""

        def throw() -> bool:
            raise error

        self.post(throw)

    def deliver(self) -> bool:
        """Make one delivery, if there is one. So an event loop runs between any two."""
        if len(self._deliveries) <= 1:
            self._listen(0)
        if not self._deliveries:
            return False
        delivery = self._deliveries.popleft()
        if self._deliveries:  # one may have come while the bell was being emptied
            self._ring()
        return delivery()

    def drain(self, timeout_seconds: float | None) -> None:
        """Wait until a consumer has got one message.

        :raises TimeoutError: as a socket does.
        """
        end = None if timeout_seconds is None else time.monotonic() + timeout_seconds
        while not self.deliver():
            left = None if end is None else end - time.monotonic()
            if not self._deliveries:
                if left is not None and left <= 0:
                    raise TimeoutError("timed out")
                self._listen(left)

    def close(self) -> None:
        self.bell.close()
        self._button.close()

    def _ring(self) -> None:
        with suppress(OSError):  # it rings already, or is closed
            self._button.send(b".")

    def _listen(self, seconds: float | None) -> None:
        self.bell.settimeout(seconds)
        with suppress(BlockingIOError, TimeoutError):
            self.bell.recv(65536)
