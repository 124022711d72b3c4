"""Goes through the keys of the whole cluster in byte order, or in its reverse.

Each partition has its own sequence of pages, and this module merges them. The first pages take one
request for each node (`kvtwist.wire.commands.ScanMany`). The next page of a partition is on its way
while the caller goes through the current one, unless the scan may reach its limit without it.

The merge yields *runs*: lists of the items that no later page can precede. To pass each item
through a heap and several generators would cost more than to read it.

No Deferred that an iterator awaits may fire with a tuple, such as a `Page`: Twisted sends it into
the coroutine, and CPython's ``anext(items, default)`` takes it for several arguments.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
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
from heapq import heappop, heappush
from itertools import chain, groupby, islice, repeat
from math import inf
from operator import itemgetter
from sys import maxsize
from typing import Any, Final, NamedTuple, Self

from twisted.internet.defer import Deferred

from kvtwist.client.connections.links import abandon
from kvtwist.client.fanout.scan_pages import Bounds, Pages
from kvtwist.client.kv.cursor import Position
from kvtwist.client.operations import HELPER_KEY, checked_bytes
from kvtwist.client.records import Item
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.ring import partition_of, tag
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, ScanRange, after_prefix
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.pages import Page

AT_ONCE: Final = 16
"""So many pages are on their way at the same time."""
MEMORY_BYTES: Final = 32 << 20
"""About so much memory can all pages together use, apart from long values."""
RUN_ITEMS_MAX: Final = 500

_PAGES_PER_MERGE: Final = 32
_KEY: Final = itemgetter(0)


ReadPages = Callable[[Values, Bounds], "Deferred[Pages]"]
"""`kvtwist.client.fanout.scan_pages.ScanPages.read`."""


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
        """Return the arguments of `ScanMany`."""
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
    view_prefix: bytes,
    prefix: bytes | str,
    start: bytes | str | None = None,
    end: bytes | str | None = None,
    limit: int | None = None,
    keys_only: bool = False,
    reverse: bool = False,
    helper_keys: bool = True,
    separator: bytes | str | None = None,
    has_sizes: bool = False,
) -> ScanArguments:
    """Return the arguments of a scan with whole keys, or raise `TypeError` or `ValueError`."""
    whole = first = view_prefix + checked_bytes("prefix", prefix)
    last = after_prefix(first)
    if start is not None:
        first = max(first, view_prefix + checked_bytes("start", start))
    if end is not None:
        given = view_prefix + checked_bytes("end", end)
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
    return ScanArguments(whole, first, last, count, *flags, cut, has_sizes)


class Scan(AsyncIterator[Item]):
    """An iterator over the `Item` of each key, in the order of the keys. `Client.scan` returns it.

    :param runs: yields lists of them, none of which is empty, and updates *position*.
    """

    def __init__(self, runs: AsyncGenerator[list[Item]], position: Position) -> None:
        self._runs = runs
        self._items = _flattened(runs)
        self._position = position

    @property
    def cursor(self) -> bytes | None:
        """The position to pass as `after` to `watch`, or ``None`` before the first item.

        That watch reports every change that the scan has missed, and possibly some that it has
        seen.
        """
        return self._position.cursor

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Awaitable[Item]:
        return self._items.__anext__()

    async def aclose(self) -> None:
        """End the scan early."""
        await self._items.aclose()
        await self._runs.aclose()


async def _flattened(runs: AsyncIterator[list[Item]]) -> AsyncGenerator[Item]:
    async for run in runs:
        for item in run:
            yield item


async def scan(
    wanted: ScanArguments, partition_map: PartitionMap, read_pages: ReadPages, position: Position
) -> AsyncGenerator[list[Item]]:
    """Yield runs of all items, in the order of their keys."""
    numbers = partitions_of(wanted.prefix, partition_map.settings.partitions)
    position.begin(partition_map.cluster_id, numbers)
    arguments = wanted.page_arguments()
    if (bytes_max := MEMORY_BYTES // (2 * len(numbers))) < BYTES_MAX:
        arguments["bytes_max"] = bytes_max
    turns = Semaphore(AT_ONCE)

    def read(number: int, bound: bytes, limit: int) -> Deferred[Pages]:
        return turns.run(read_pages, arguments | {"limit": limit}, {number: bound})

    first = await read_pages(arguments | {"limit": _first_limit(wanted)}, dict.fromkeys(numbers))
    position.revisions = {number: first[number].revision for number in numbers}
    left = inf if wanted.limit is None else wanted.limit
    merge = _Merge(wanted)
    sources = {
        number: _Partition(partial(read, number), wanted, len(numbers))
        for number in numbers
        if first[number].next_key is not None
    }
    try:
        taken = [(source, source.take(first.pop(n), left)) for n, source in sources.items()]
        merge.add([*_folded(items_of(*first.values()), wanted)])
        first.clear()
        for source, items in taken:
            merge.add(items or await _next_items(source, left, sources), source)
        while True:
            items, slowest = merge.take()
            if len(items) > left:
                del items[int(left) :]
            left -= len(items)
            for run in runs_of(items):
                yield run
            if slowest is None or not left:
                return
            merge.add(await _next_items(slowest, left, sources), slowest)
    finally:
        for source in sources.values():
            source.end()


async def _next_items(source: _Partition, left: float, to_end: dict[int, _Partition]) -> list[Item]:
    try:
        return await source.next(left)
    except GeneratorExit:  # the garbage collector closes the requests too, so cancel none of them
        to_end.clear()
        raise


def runs_of(items: Iterable[Item]) -> Iterator[list[Item]]:
    """Cut *items* into runs, so that no step of a scan holds the event loop for long."""
    rest = iter(items)
    while run := [*islice(rest, RUN_ITEMS_MAX)]:
        yield run


def selected(items: Iterable[Item], wanted: ScanArguments) -> Iterator[Item]:
    """What a scan yields of all the *items* of its range, which are in its order."""
    unique = (each for each, _ in groupby(_folded(items, wanted)))
    shown = (each for each in unique if wanted.helper_keys or not HELPER_KEY.search(each.key))
    return islice(shown, None if wanted.limit is None else min(wanted.limit, maxsize))


def items_of(*pages: Page) -> Iterator[Item]:
    """Return the items of one page after the other."""
    rows = [
        zip(
            page.keys,
            page.values or repeat(b""),
            page.versions,
            [ms / 1000 if ms else None for ms in page.ttls] if page.ttls else repeat(None),
            strict=False,
        )
        for page in pages
    ]
    return map(tuple.__new__, repeat(Item), chain.from_iterable(rows))  # `Item` without its frame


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
        self._page: Deferred[Pages] | None = None
        self._bound: bytes | None = None  # of the next page, if there is one
        self._page_limit = _first_limit(wanted)

    def take(self, page: Page, left: float) -> list[Item]:
        """Make *page* the current one, and return its items.

        :param left: so many items does the scan still need.
        """
        self._page, self._bound, keys = None, page.next_key, self._wanted.keys
        if self._bound is not None and page.keys and (folder := keys.folder_of(page.keys[-1])):
            past = keys.bound_past(folder)  # a lock can end a page in a folder
            self._bound = past if past is None or keys.precedes(self._bound, past) else self._bound
        if left > len(page.keys) * self._partitions:
            self._ask()
        return [*_folded(items_of(page), self._wanted)]

    async def next(self, left: float) -> list[Item]:
        """Return the items of the next page that has any; none if there is no such page."""
        while (reading := self._ask()) is not None:
            (page,) = (await reading).values()
            if items := self.take(page, left):
                return items
        return []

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


class _Merge:
    """Sorts the items of the pages that have arrived.

    Each run takes a slice of each page. With a thousand partitions these slices would be tiny, so
    every `_PAGES_PER_MERGE` pages become one list.
    """

    def __init__(self, wanted: ScanArguments) -> None:
        self._wanted = wanted
        self._head: type[tuple[Any, ...]] = _ReverseHead if wanted.reverse else tuple
        self._pages: list[list[Item]] = []  # each in ascending order, also in reverse
        self._merged: list[list[Item]] = []
        self._added = 0  # orders equal keys in the heap
        self._sources: list[tuple[bytes, int, _Partition]] = []  # a heap, by their last keys
        self._last_key: bytes | None = None

    def add(self, items: list[Item], source: _Partition | None = None) -> None:
        """Add *items*. Their *source* may have more, none of which precedes them."""
        if not items:
            return
        if source is not None:
            self._added += 1
            heappush(self._sources, self._head((items[-1].key, self._added, source)))
        self._pages.append(sorted(items, key=_KEY))
        if len(self._pages) == _PAGES_PER_MERGE:
            self._merged.append(sorted(chain(*self._pages), key=_KEY))
            self._pages = []

    def take(self) -> tuple[list[Item], _Partition | None]:
        """Return the items that no later page can precede, and the partition whose next page must
        be added before the next call; ``None`` at the end."""
        wanted, slowest = self._wanted, None
        if self._sources:
            key, _, slowest = heappop(self._sources)
            items = self._take_through(key)
        else:
            items = [*chain(*self._merged, *self._pages)]
        items.sort(key=_KEY, reverse=wanted.reverse)
        if wanted.separator and items:  # each partition may have a folder
            before, self._last_key = self._last_key, items[-1].key
            items = [each for each, _ in groupby(items) if each.key != before]
        if not wanted.helper_keys and any(map(HELPER_KEY.search, map(_KEY, items))):
            items = [each for each in items if not HELPER_KEY.search(each.key)]
        return items, slowest

    def _take_through(self, key: bytes) -> list[Item]:
        items: list[Item] = []
        for lists in (self._merged, self._pages):
            for each in lists:
                if self._wanted.reverse:
                    part = slice(bisect_left(each, key, key=_KEY), None)
                else:
                    part = slice(bisect_right(each, key, key=_KEY))
                items += each[part]
                del each[part]
            lists[:] = filter(None, lists)
        return items


class _ReverseHead(tuple[bytes, int, object]):
    """Brings the highest key to the top of a heap."""

    __slots__ = ()
    __lt__ = tuple.__gt__
