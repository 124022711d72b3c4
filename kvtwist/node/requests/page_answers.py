"""Collects a page of each partition for one answer."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.pages import ANSWER_BYTES_MAX, Page, Paged, answer_of


class PageAnswer:
    """:ivar numbers: the partitions of the request.
    :raises MalformedRequest: when it has none, or one twice.
    """

    def __init__(self, arguments: Arguments) -> None:
        self.numbers: Sequence[int] = arguments["numbers"]
        if not self.numbers or len({*self.numbers}) != len(self.numbers):
            raise MalformedRequest("the request needs partitions, and each only once")
        self._pages: dict[int, Paged] = {}
        self._reading: list[Deferred[Any]] = []
        self._left_bytes = ANSWER_BYTES_MAX
        self._done: Deferred[Arguments] = Deferred(self._cancel)
        self._is_over = False

    def has_room_for(self, page: Page) -> bool:
        """Ask once for each page with keys."""
        has_room = self._left_bytes >= 0
        self._left_bytes -= page.size_bytes
        return has_room

    def collect(self, read: Callable[[int], Deferred[Page]]) -> Deferred[Arguments]:
        """:param read: gets each place in `numbers`. Its errors concern only that partition."""
        for at in range(len(self.numbers)):
            try:
                self._reading.append(read(at).addBoth(self._add, at))
            except KvtwistError as error:
                self._add(Failure(error), at)
        return self._done

    def _add(self, result: Page | Failure, at: int) -> None:
        if self._is_over:
            return
        page = result.value if isinstance(result, Failure) else result
        if not isinstance(page, Page | KvtwistError):
            self._is_over = True
            self._done.errback(page)
            return
        self._pages[at] = page
        if len(self._pages) == len(self.numbers):
            self._reading.clear()
            self._done.callback(answer_of([self._pages[at] for at in range(len(self._pages))]))

    def _cancel(self, _: object) -> None:
        self._is_over = True
        for each in self._reading:
            each.cancel()
