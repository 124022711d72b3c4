"""A loop in place of recursion, for work that can end at once and cause more work."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar

_Item = TypeVar("_Item")


class Drain(Generic[_Item]):
    """Calls *handle* for each item, in order. Items that *handle* adds wait until it returns."""

    def __init__(self, handle: Callable[[_Item], object]) -> None:
        self._handle = handle
        self._items: deque[_Item] = deque()
        self._is_running = False

    def extend(self, items: Iterable[_Item]) -> None:
        self._items += items
        if self._is_running:
            return
        self._is_running = True
        try:
            while self._items:
                self._handle(self._items.popleft())
        finally:
            self._is_running = False
