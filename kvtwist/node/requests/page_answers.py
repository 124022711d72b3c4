"""Collects a page of each partition for one answer."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.python.failure import Failure

from kvtwist.core.state.scan import FoundPage, ScanRange
from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.pages import ANSWER_BYTES_MAX, ATOMIC, Page, Paged, answer_of, scan_answer

_NO_PAGE: Final = FoundPage([], None, 0)


def checked_numbers(arguments: Arguments) -> Sequence[int]:
    """Return the partitions of a request.

    :raises MalformedRequest: when it has none, or one twice.
    """
    numbers: Sequence[int] = arguments["numbers"]
    if not numbers or len({*numbers}) != len(numbers):
        raise MalformedRequest("the request needs partitions, and each only once")
    return numbers


class PageAnswer:
    """:ivar numbers: the partitions of the request.
    :raises MalformedRequest: when it has none, or one twice.
    """

    def __init__(self, arguments: Arguments) -> None:
        self.numbers = checked_numbers(arguments)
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


class ScanAnswer:
    """The `kvtwist.node.partitions.interface.PageReceiver` for the *ranges* of a `ScanMany`.

    :param past_a_lock: gets a failure or a page that is not the last, with its partition and its
        range. It returns the page to send, or a Deferred for that.

    :ivar done: fires with the answer.
    """

    def __init__(
        self,
        arguments: Arguments,
        ranges: Sequence[ScanRange],
        past_a_lock: Callable[[FoundPage | Failure, int, ScanRange], Any],
    ) -> None:
        self._numbers: Sequence[int] = arguments["numbers"]
        self._keys_only = bool(arguments["keys_only"] and not arguments["value_sizes"])
        self._has_values = not (arguments["keys_only"] or arguments["value_sizes"])
        self._ranges = ranges
        self._past_a_lock = past_a_lock
        self._pages = [_NO_PAGE] * len(ranges)
        self._errors: dict[int, KvtwistError] = {}
        self._missing = len(ranges)
        self._left_bytes = ANSWER_BYTES_MAX
        self._note = 0
        self._reading: list[Deferred[Any]] = []
        self.done: Deferred[Arguments] = Deferred(self._cancel)
        self.is_over = False

    def wait_for(self, reading: Deferred[Any], then: Callable[..., None], *arguments: int) -> None:
        """Pass the result of *reading* to *then*. It is cancelled together with `done`."""
        self._reading.append(reading)
        reading.addBoth(then, *arguments)

    def receive_first(self, pages: list[FoundPage]) -> None:
        """Take the first *pages*, which are of one moment."""
        self._note = ATOMIC if len(pages) == len(self._ranges) else 0
        for at, page in enumerate(pages):
            self.receive(page, at)

    def receive(self, result: FoundPage | Failure, at: int) -> None:
        if not isinstance(result, Failure) and result.next_key is None:
            self._add(result, at)
        elif not self.is_over:
            self._note = 0
            passing = maybeDeferred(self._past_a_lock, result, self._numbers[at], self._ranges[at])
            self.wait_for(passing, self._passed, at)

    def _passed(self, result: FoundPage | Failure, at: int) -> None:
        if not isinstance(result, Failure):
            self._add(result, at)
        elif isinstance(result.value, KvtwistError):
            self._errors[at] = result.value
            self._add(_NO_PAGE, at)
        elif not self.is_over:
            self.is_over = True
            self.done.errback(result)

    def _add(self, page: FoundPage, at: int) -> None:
        """Keep only what will be sent: each page may have one very large value."""
        if self._left_bytes < 0 and page.records:
            first = self._ranges[at].bound_before(page.records[0][0])
            page, self._note = FoundPage([], first, page.revision, page.log_time_ms), 0
        elif not self._has_values:
            page = self._without_values(page)
        self._left_bytes -= page.data_bytes
        self._pages[at] = page
        self._missing -= 1
        if not self._missing and not self.is_over:
            self._reading.clear()
            self.done.callback(scan_answer(self._pages, self._errors, self._keys_only, self._note))

    def _without_values(self, page: FoundPage) -> FoundPage:
        if self._keys_only and page.data_bytes <= self._ranges[0].bytes_max:
            return page  # its values fit into its share, and `scan_answer` leaves them out
        records = [
            (key, (b"" if self._keys_only else b"%d" % len(value), version, ttl_ms))
            for key, (value, version, ttl_ms) in page.records
        ]
        return page.with_records(records)

    def _cancel(self, _: object) -> None:
        self.is_over = True
        for each in self._reading:
            each.cancel()
