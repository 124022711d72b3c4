"""The changes that a watch has fetched, and its program has not got yet."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvtwist.client.kv.cursor import Position
from kvtwist.core.state.changes import CHANGE_BYTES, Change

BYTES_MAX: Final = 1 << 20
"""Over this size, a watch asks for no more. The answers that are under way still arrive."""
REVISION_BYTES: Final = 64


@dataclass(slots=True)
class _Page:
    """:ivar reached: by partition, the revision after these changes."""

    changes: deque[Change]
    reached: dict[int, int]
    size_bytes: int


class Backlog:
    """A queue of answers. Those without a change take no room: they only move the cursor.

    :ivar position: how far the program has come.
    :ivar fetched: by partition, the revision after the whole queue.
    :ivar error: for the program, after the changes that have come before it.
    """

    def __init__(self, position: Position) -> None:
        self.position = position
        self.fetched: dict[int, int] = {}
        self.error: Exception | None = None
        self._pages: deque[_Page] = deque()
        self._pages_before_error = 0
        self._size_bytes = 0

    @property
    def is_full(self) -> bool:
        return self._size_bytes > BYTES_MAX

    def add(self, changes: Sequence[Change], reached: dict[int, int]) -> None:
        self.fetched.update(reached)
        if changes:
            sizes = (CHANGE_BYTES + len(key) + len(value or b"") for _, _, key, value in changes)
            page = _Page(deque(changes), dict(reached), sum(sizes) + REVISION_BYTES * len(reached))
            self._pages.append(page)
            self._size_bytes += page.size_bytes
        elif self._pages:
            self._pages[-1].reached.update(reached)
        else:
            self.position.revisions.update(reached)

    def fail(self, error: Exception) -> None:
        """It takes the place of an earlier one."""
        if self.error is None:
            self._pages_before_error = len(self._pages)
        self.error = error

    def first(self) -> Change | None:
        """``None`` if there is none, or `error` comes first."""
        if not self._pages or (self.error is not None and not self._pages_before_error):
            return None
        return self._pages[0].changes[0]

    def remove_first(self, partition: int) -> None:
        """:param partition: of its key."""
        page = self._pages[0]
        self.position.revisions[partition] = page.changes.popleft()[0]
        if not page.changes:
            self._pages.popleft()
            self.position.revisions.update(page.reached)
            self._size_bytes -= page.size_bytes
            self._pages_before_error = max(0, self._pages_before_error - 1)
