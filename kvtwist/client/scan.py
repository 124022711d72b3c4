"""Goes through the keys of the whole cluster in byte order, or in its reverse.

Each partition has its own sequence of pages, which its leader reads (`kvtwist.wire.commands.Scan`).
This module merges them. The next page of a partition is on its way while the caller goes through
the current one, unless the scan may reach its limit without it.
"""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterator,
    Sequence,
)
from functools import partial
from heapq import heapify, heappop, heapreplace
from math import inf
from typing import Any, Final, NamedTuple, Self

from twisted.internet.defer import Deferred

from kvtwist.api.operations import checked_bytes
from kvtwist.api.records import Item
from kvtwist.client.cursor import Position
from kvtwist.client.sending.links import abandon
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.ring import partition_of, tag
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, after_prefix
from kvtwist.errors import OutcomeUnknown
from kvtwist.recipes.arguments import HELPER_KEY
from kvtwist.semaphore import Semaphore
from kvtwist.wire.amp.codec import Values

AT_ONCE: Final = 16
"""So many pages are on their way at the same time."""
MEMORY_BYTES: Final = 32 << 20
"""About so much memory can all pages together use, apart from long values."""


ReadPage = Callable[[int, Values], "Deferred[Values]"]
"""Sends a `Scan` of a partition to its leader."""


class ScanArguments(NamedTuple):
    """What a scan looks for.

    :ivar end: the first key that is too high; ``None``: there is none.
    :ivar limit: so many items at most; ``None``: all.
    """

    prefix: bytes
    start: bytes
    end: bytes | None
    limit: int | None
    keys_only: bool
    reverse: bool
    helper_keys: bool


def partitions_of(prefix: bytes, count: int) -> Sequence[int]:
    """The partitions that can have keys with this prefix, of *count* partitions. All keys that
    begin with a whole tag are in one."""
    has_tag = tag(prefix) != prefix
    return [partition_of(prefix, count)] if has_tag else range(count)


def checked_scan(
    prefix: bytes | str,
    start: bytes | str | None,
    end: bytes | str | None,
    limit: int | None,
    keys_only: bool,
    reverse: bool,
    helper_keys: bool,
) -> ScanArguments:
    """:raises TypeError, ValueError: when an argument is invalid."""
    first = checked_bytes("prefix", prefix)
    last = after_prefix(first)
    if start is not None:
        first = max(first, checked_bytes("start", start))
    if end is not None:
        given = checked_bytes("end", end)
        last = given if last is None else min(last, given)
    if not isinstance(limit, int | float | None):
        raise TypeError(f"limit is an int, not {type(limit).__name__}")
    if limit is not None and not limit >= 0:
        raise ValueError(f"limit is {limit}: it must not be negative")
    count = None if limit is None or limit == inf else int(limit)
    if count is not None and count != limit:
        raise ValueError(f"limit is {limit}: it must be a whole number")
    flags = bool(keys_only), bool(reverse), bool(helper_keys)
    return ScanArguments(checked_bytes("prefix", prefix), first, last, count, *flags)


class Scan(AsyncIterator[Item]):
    """The items of a scan, in the order of their keys: `kvtwist.client.Client.scan`.

    :param items: yields them, and updates *position*.
    """

    def __init__(self, items: AsyncGenerator[Item, None], position: Position) -> None:
        self._items = items
        self._position = position

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on. It gets all changes that this scan has missed, and perhaps some
        that the scan has seen.

        ``None`` before the first item.
        """
        return self._position.cursor

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Awaitable[Item]:
        return self._items.__anext__()

    async def aclose(self) -> None:
        """End the scan."""
        await self._items.aclose()


async def scan(
    wanted: ScanArguments, partition_map: PartitionMap, read_page: ReadPage, position: Position
) -> AsyncGenerator[Item, None]:
    """Yield all items in the order of their keys."""
    if wanted.limit == 0:
        return
    numbers = partitions_of(wanted.prefix, partition_map.settings.partitions)
    position.begin(partition_map.cluster_id, numbers)
    arguments: Values = {
        "start": wanted.start,
        "end": wanted.end,
        "reverse": wanted.reverse,
        "bytes_max": min(MEMORY_BYTES // (2 * len(numbers)), BYTES_MAX),
        "keys_only": wanted.keys_only,
    }
    turns = Semaphore(AT_ONCE)

    def read(number: int, more: Values) -> Deferred[Values]:
        page = turns.run(read_page, number, arguments | more)
        return page.addCallback(note_revision, number)

    def note_revision(page: Values, number: int) -> Values:
        position.revisions.setdefault(number, page["revision"])  # the first page has the lowest
        return page

    sources = [_Partition(partial(read, number), wanted, len(numbers)) for number in numbers]
    left = inf if wanted.limit is None else wanted.limit
    head: type[tuple[Any, ...]] = _ReverseHead if wanted.reverse else tuple
    try:
        for source in sources:
            source.ask()
        heads = [
            head((item, source))
            for source in sources
            if (item := await source.next(left)) is not None
        ]
        heapify(heads)
        while heads:
            item, source = heads[0]
            if wanted.helper_keys or not HELPER_KEY.search(item.key):
                yield item
                left -= 1
                if not left:
                    return
            following = source.following() or await source.next(left)
            if following is None:
                heappop(heads)
            else:
                heapreplace(heads, head((following, source)))
    finally:
        for source in sources:
            source.end()


class _Partition:
    """The items of one partition, page by page.

    :param read: reads a page.
    :param partitions: how many the scan reads.
    """

    def __init__(
        self, read: Callable[[Values], Deferred[Values]], wanted: ScanArguments, partitions: int
    ) -> None:
        self._read = read
        self._wanted = wanted
        self._partitions = partitions
        self._items: Iterator[Item] = iter(())
        self._page: Deferred[Values] | None = None
        self._bound: Values | None = {}  # of the next page; ``None`` if there is none
        self._page_limit = min(wanted.limit or RECORDS_MAX, RECORDS_MAX)

    def ask(self) -> Deferred[Values] | None:
        """Ask for the next page, unless it is on its way. ``None`` if there is none."""
        if self._page is None and self._bound is not None:
            self._page = self._read(self._bound | {"limit": self._page_limit})
            if not self._wanted.helper_keys:  # they can fill any number of small pages
                self._page_limit = min(2 * self._page_limit, RECORDS_MAX)
        return self._page

    def following(self) -> Item | None:
        """The next item of the current page, if there is one."""
        return next(self._items, None)

    async def next(self, left: float) -> Item | None:
        """The first item of the next page; ``None`` if there is no more.

        :param left: so many items does the scan still need.
        """
        while (page := self.ask()) is not None:
            answer = await page
            self._page = self._bound = None
            if answer["next_key"] is not None:
                self._bound = {"end" if self._wanted.reverse else "start": answer["next_key"]}
            if left > len(answer["keys"]) * self._partitions:
                self.ask()
            self._items = _items(answer)
            item = self.following()
            if item is not None:
                return item
        return None

    def end(self) -> None:
        """Nobody needs the page that is on its way."""
        if self._page is not None:
            abandon(self._page)


class _ReverseHead(tuple[Item, _Partition]):
    """Brings the highest key to the top of a heap."""

    __slots__ = ()
    __lt__ = tuple.__gt__


def _items(answer: Values) -> Iterator[Item]:
    """:raises OutcomeUnknown: when the lists in the answer do not fit together."""
    keys, versions = answer["keys"], answer["versions"]
    values: Sequence[Any] = answer["values"] or (b"",) * len(keys)
    ttls = answer["ttls"] or (0,) * len(keys)
    if not len(keys) == len(values) == len(versions) == len(ttls):
        raise OutcomeUnknown("the lists in the node's answer have different lengths")
    times = [ttl_ms / 1000 if ttl_ms else None for ttl_ms in ttls]
    return map(Item, keys, values, versions, times)
