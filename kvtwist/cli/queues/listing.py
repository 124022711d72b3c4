"""Lists the queues that can be read, and names the rest.

A queue's index entry is in the queue's partition. So the names in an unavailable one are unknown.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.partial_scans import PartialScans
from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, prefixes
from kvtwist.client.queues.model.layout import Layout
from kvtwist.core.text import excerpt
from kvtwist.core.words import joined, partitions
from kvtwist.errors import Unavailable
from kvtwist.runtime.gather import all_of
from kvtwist.runtime.semaphore import Semaphore

_Row = TypeVar("_Row")


@dataclass(frozen=True, slots=True)
class Listing(Generic[_Row]):
    """What was read of each queue.

    :ivar error: says what is missing; ``None`` if nothing is.
    """

    rows: dict[Layout, _Row]
    error: Unavailable | None

    def check_complete(self) -> None:
        if self.error is not None:
            raise self.error


@dataclass(frozen=True, slots=True)
class Index:
    """The queues that were found, and the partitions that may have more."""

    layouts: list[Layout]
    missing: dict[int, Unavailable]

    async def read_each(self, read: Callable[[Layout], Awaitable[_Row]]) -> Listing[_Row]:
        rows, failed = dict[Layout, _Row](), dict[Layout, Unavailable]()

        async def read_one(layout: Layout) -> None:
            try:
                rows[layout] = await read(layout)
            except Unavailable as error:
                failed[layout] = error

        turns = Semaphore(QUEUES_AT_ONCE)
        await all_of(turns.run(read_one, each) for each in self.layouts)
        ordered = {each: rows[each] for each in self.layouts if each in rows}
        return Listing(ordered, self._error(failed))

    def _error(self, failed: dict[Layout, Unavailable]) -> Unavailable | None:
        if not (causes := [*self.missing.values(), *failed.values()]):
            return None
        parts = [f"the queue {excerpt(each.name)}" for each in failed]
        if self.missing:
            parts.append(f"the queues in {partitions(self.missing)}")
        verb = "are" if self.missing or len(failed) > 1 else "is"
        text = f"{joined(parts)} {verb} missing: {causes[0]}"
        return Unavailable(text, waiting_for=causes[0].waiting_for)


async def read_index(kv: KV, prefix: bytes, scan_all: bool = False) -> Index:
    """Find the queues whose names begin with *prefix*.

    :raises Unavailable: if no partition can be read.
    """
    scans = PartialScans(kv)
    found = await prefixes(kv, prefix, scan_all, scans.scan)
    scans.check_any()
    return Index([*map(Layout, found)], scans.missing)
