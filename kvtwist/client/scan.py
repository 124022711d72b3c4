"""Goes through the keys of the whole cluster in byte order, or in its reverse.

Each partition has its own sequence of pages, and this module merges them. The first pages take one
request for each node (`kvtwist.wire.commands.ScanMany`). The next page of a partition is on its way
while the caller goes through the current one, unless the scan may reach its limit without it.

No Deferred that an iterator awaits may fire with a tuple, such as a `Page`: Twisted sends it into
the coroutine, and CPython's ``anext(items, default)`` takes it for several arguments.
"""

from __future__ import annotations

from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from functools import partial
from heapq import heapify, heappop, heapreplace
from itertools import groupby, islice, repeat
from math import inf
from sys import maxsize
from typing import Any, Final, NamedTuple, Self

from twisted.internet.defer import Deferred

from kvtwist.api.operations import checked_bytes
from kvtwist.api.records import Item
from kvtwist.client.cursor import Position
from kvtwist.client.sending.links import abandon
from kvtwist.client.sending.scan_pages import Bounds, Pages
from kvtwist.concurrency.semaphore import Semaphore
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.ring import partition_of, tag
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, ScanRange, after_prefix
from kvtwist.recipes.arguments import HELPER_KEY
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.pages import Page

AT_ONCE: Final = 16
"""So many pages are on their way at the same time."""
MEMORY_BYTES: Final = 32 << 20
"""About so much memory can all pages together use, apart from long values."""


ReadPages = Callable[[Values, Bounds], "Deferred[Pages]"]
"""`kvtwist.client.sending.scan_pages.ScanPages.read`."""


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
    separator: bytes = b""
    has_sizes: bool = False

    @property
    def keys(self) -> ScanRange:
        """The range, with its direction and its folders."""
        folders = self.separator, len(self.prefix)
        return ScanRange(self.start, self.end, RECORDS_MAX, BYTES_MAX, self.reverse, *folders)

    def page_arguments(self) -> Values:
        """Of `ScanMany`."""
        arguments = {"start": self.start, "end": self.end, "keys_only": self.keys_only}
        if self.has_sizes:
            arguments["value_sizes"] = True
        folders = {"separator": self.separator, "prefix_bytes": len(self.prefix)}
        return {**arguments, "reverse": self.reverse, **(folders if self.separator else {})}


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
    separator: bytes | str | None = None,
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
    cut = b"" if separator is None else checked_bytes("separator", separator)
    if separator is not None and not cut:
        raise ValueError("separator is empty: leave it out to get all keys")
    return ScanArguments(checked_bytes("prefix", prefix), first, last, count, *flags, cut)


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
    wanted: ScanArguments, partition_map: PartitionMap, read_pages: ReadPages, position: Position
) -> AsyncGenerator[Item, None]:
    """Yield all items in the order of their keys."""
    numbers = partitions_of(wanted.prefix, partition_map.settings.partitions)
    position.begin(partition_map.cluster_id, numbers)
    arguments = wanted.page_arguments() | {"bytes_max": MEMORY_BYTES // (2 * len(numbers))}
    turns = Semaphore(AT_ONCE)

    def read(number: int, bound: bytes, limit: int) -> Deferred[Pages]:
        return turns.run(read_pages, arguments | {"limit": limit}, {number: bound})

    first = await read_pages(arguments | {"limit": _first_limit(wanted)}, dict.fromkeys(numbers))
    position.revisions = {number: first[number].revision for number in numbers}
    left = inf if wanted.limit is None else wanted.limit
    sources = [_Partition(partial(read, number), wanted, len(numbers)) for number in numbers]
    head: type[tuple[Any, ...]] = _ReverseHead if wanted.reverse else tuple
    try:
        for number, source in zip(numbers, sources, strict=True):
            source.take(first.pop(number), left)
        heads = [
            head((item.key, at, item))
            for at, source in enumerate(sources)
            if (item := source.following() or await source.next(left)) is not None
        ]
        heapify(heads)
        last = None
        while heads:
            key, at, item = heads[0]
            if key != last and (wanted.helper_keys or not HELPER_KEY.search(key)):
                yield item
                left -= 1
                if not left:
                    return
            last = key  # each partition may have a folder
            following = sources[at].following() or await sources[at].next(left)
            if following is None:
                heappop(heads)
            else:
                heapreplace(heads, head((following.key, at, following)))
    finally:
        for source in sources:
            source.end()


def selected(items: Iterable[Item], wanted: ScanArguments) -> Iterator[Item]:
    """What a scan yields of all the *items* of its range, which are in its order."""
    unique = (each for each, _ in groupby(_folded(items, wanted)))
    shown = (each for each in unique if wanted.helper_keys or not HELPER_KEY.search(each.key))
    return islice(shown, None if wanted.limit is None else min(wanted.limit, maxsize))


def items_of(page: Page) -> Iterator[Item]:
    times = [ttl_ms / 1000 if ttl_ms else None for ttl_ms in page.ttls]
    return map(Item, page.keys, page.values or repeat(b""), page.versions, times or repeat(None))


def _folded(items: Iterable[Item], wanted: ScanArguments) -> Iterator[Item]:
    if not wanted.separator:
        return iter(items)
    folder_of = wanted.keys.folder_of
    return (Item(name, b"", 0, None) if (name := folder_of(each.key)) else each for each in items)


def _first_limit(wanted: ScanArguments) -> int:
    return min(wanted.limit or RECORDS_MAX, RECORDS_MAX)


class _Partition:
    """The items of one partition, page by page.

    :param read: reads the page at a bound, with a limit.
    :param partitions: how many the scan reads.
    """

    def __init__(
        self, read: Callable[[bytes, int], Deferred[Pages]], wanted: ScanArguments, partitions: int
    ) -> None:
        self._read = read
        self._wanted = wanted
        self._partitions = partitions
        self._items: Iterator[Item] = iter(())
        self._page: Deferred[Pages] | None = None
        self._bound: bytes | None = None  # of the next page, if there is one
        self._page_limit = _first_limit(wanted)

    def take(self, page: Page, left: float) -> None:
        """Make *page* the current one.

        :param left: so many items does the scan still need.
        """
        self._page, self._bound, keys = None, page.next_key, self._wanted.keys
        if self._bound is not None and page.keys and (folder := keys.folder_of(page.keys[-1])):
            past = keys.bound_past(folder)  # a lock or an old node can end a page in a folder
            self._bound = past if past is None or keys.precedes(self._bound, past) else self._bound
        self._items = _folded(items_of(page), self._wanted)
        if left > len(page.keys) * self._partitions:
            self._ask()

    def following(self) -> Item | None:
        """The next item of the current page, if there is one."""
        return next(self._items, None)

    async def next(self, left: float) -> Item | None:
        """The first item of the next page; ``None`` if there is no more."""
        while (reading := self._ask()) is not None:
            (page,) = (await reading).values()
            self.take(page, left)
            if (item := self.following()) is not None:
                return item
        return None

    def end(self) -> None:
        """Nobody needs the page that is on its way."""
        if self._page is not None:
            abandon(self._page)

    def _ask(self) -> Deferred[Pages] | None:
        """Ask for the next page, unless it is on its way. ``None`` if there is none."""
        if self._page is None and self._bound is not None:
            if not self._wanted.helper_keys:  # they can fill any number of small pages
                self._page_limit = min(2 * self._page_limit, RECORDS_MAX)
            self._page = self._read(self._bound, self._page_limit)
        return self._page


class _ReverseHead(tuple[bytes, int, Item]):
    """Brings the highest key to the top of a heap."""

    __slots__ = ()
    __lt__ = tuple.__gt__
