"""A queue between threads that also works under gevent.

gevent replaces the classes of `queue` with ones for greenlets, even if it leaves the threads real,
as after ``import grequests``. But it replaces `threading.Lock` only together with the threads.
"""

from __future__ import annotations

import threading
from collections import deque
from contextlib import suppress
from typing import Generic, TypeVar

_Item = TypeVar("_Item")


class ThreadQueue(Generic[_Item]):
    """A FIFO queue without a bound, for any number of threads.

    Make it when its threads start, because gevent may patch after the import.
    """

    def __init__(self) -> None:
        self._items: deque[_Item] = deque()
        self._wake_up = threading.Lock()  # guards nothing: releasing it wakes one waiting thread

    def __len__(self) -> int:
        return len(self._items)

    def put(self, item: _Item) -> None:
        """Add *item*. This never blocks, not even after a fork."""
        self._items.append(item)
        self._wake_one()

    def get(self, timeout_seconds: float = -1) -> _Item:
        """Wait for the oldest item, by default for ever, or raise `TimeoutError`."""
        while True:
            with suppress(IndexError):
                item = self._items.popleft()
                if self._items:  # several puts may have woken only this thread
                    self._wake_one()
                return item
            if not self._wake_up.acquire(timeout=timeout_seconds):
                raise TimeoutError

    def _wake_one(self) -> None:
        if self._wake_up.locked():
            with suppress(RuntimeError):  # another thread has just released it
                self._wake_up.release()
