"""Reads a page of a scan with many requests, all at the revision of the first."""

from __future__ import annotations

from math import inf
from typing import Any, Final

from kvtwist.errors import EngineUnavailable
from kvtwist.gateway.engines import Entry, EntryPage, EntryScan, Forgotten
from kvtwist.gateway.engines.etcd.connection import LongAnswer
from kvtwist.gateway.engines.etcd.epochs import Epochs, Timeline
from kvtwist.gateway.engines.etcd.messages import Body, key_of, value_of
from kvtwist.gateway.engines.etcd.windows import KEYS_MAX, Windows

FIRST_ENTRIES: Final = 8
RANGE_ENTRIES_MAX: Final = 64
"""etcd limits a range only by the number of entries, and each can have megabytes. So a scan asks
for few at first, and never for more than these."""
WHOLE_ENTRIES_MAX: Final = 1024
"""A page that must be whole would be too slow with those. It *gambles* on small entries, until an
answer has more than `GAMBLE_BYTES_MAX`, or does not come."""
GAMBLE_BYTES_MAX: Final = 8 << 20
RANGE_BYTES: Final = 1 << 20
"""A request asks for no more entries than fit into so many bytes, if all are like the largest of
the request before."""
PAGE_SECONDS: Final = 1.0
"""After so long, a page ends with the entries that it has."""
WHOLE_SECONDS: Final = 30.0
"""After so long, a page that must be whole fails."""


async def read_page(reactor: Any, epochs: Epochs, windows: Windows, wanted: EntryScan) -> EntryPage:
    """`kvtwist.gateway.engines.ExternalEngine.scan`."""
    ends_at = reactor.seconds() + (WHOLE_SECONDS if wanted.is_whole else PAGE_SECONDS)
    page = _Page(windows, wanted)
    answers, timeline, raw = await epochs.read(page.ranges())
    while not answers or page.take(answers, timeline):
        if reactor.seconds() > ends_at and wanted.is_whole:
            raise EngineUnavailable("etcd is too slow for this snapshot: use a longer prefix")
        if reactor.seconds() > ends_at and page.entries:
            break
        ranges = [each | {"revision": str(raw)} for each in page.ranges()]
        try:
            answers, later, _ = await epochs.read(ranges, GAMBLE_BYTES_MAX if page.gambles else inf)
        except EngineUnavailable, Forgotten, LongAnswer:  # the next page begins with few again
            later = None
        if later == timeline:
            continue
        if page.gambles:
            page.stop_gambling()
            answers = []
        elif wanted.is_whole or not page.entries:
            raise EngineUnavailable("etcd has interrupted a scan")
        else:
            break
    return EntryPage(page.entries, page.is_complete, timeline.revision(raw))


class _Page:
    """The entries so far, and what to ask for next."""

    def __init__(self, windows: Windows, wanted: EntryScan) -> None:
        self._windows = windows
        self._wanted = wanted
        self._spans = sorted(wanted.spans, reverse=not wanted.reverse)  # the next one is the last
        self._window = windows.open(*self._spans.pop(), wanted.reverse)
        self._limit = FIRST_ENTRIES
        self._limit_max = WHOLE_ENTRIES_MAX if wanted.is_whole else RANGE_ENTRIES_MAX
        self._bytes_left = wanted.bytes_max
        self.entries: list[tuple[bytes, Entry]] = []
        self.is_complete = False

    @property
    def gambles(self) -> bool:
        return self._limit > RANGE_ENTRIES_MAX

    def stop_gambling(self) -> None:
        self._limit, self._limit_max = FIRST_ENTRIES, RANGE_ENTRIES_MAX

    def ranges(self) -> list[Body]:
        if self._window.is_over:
            self._window = self._windows.open(*self._spans.pop(), self._wanted.reverse)
            self._limit = min(self._limit, FIRST_ENTRIES)
        return self._window.ranges(min(self._limit, self._wanted.entries_max - len(self.entries)))

    def take(self, answers: list[Body], timeline: Timeline) -> bool:
        """Take the answers to `ranges`. Return whether the page goes on."""
        wanted, largest_bytes = self._wanted, 0
        for each in self._window.move(answers):
            if self._bytes_left < 0:
                return False
            key, entry = key_of(each), entry_of(each, timeline)
            largest_bytes = max(largest_bytes, len(key) + len(entry.data))
            if wanted.tail_bytes is not None:
                entry = Entry(entry.data[-wanted.tail_bytes :], entry.revision)
            self.entries.append((key, entry))
            self._bytes_left -= len(key) + len(entry.data)
        if largest_bytes:
            fitting = min(self._bytes_left, RANGE_BYTES) // largest_bytes + 1
            self._limit = min(4 * self._limit, self._limit_max, fitting)
        self.is_complete = self._window.is_over and not self._spans
        # A small range is read anyway: it may fit once its expired records are deleted.
        if wanted.is_whole and int(answers[0].get("count", 0)) > max(wanted.entries_max, KEYS_MAX):
            return False
        is_full = len(self.entries) >= wanted.entries_max or self._bytes_left < 0
        return not (self.is_complete or is_full)


def entry_of(found: Body, timeline: Timeline) -> Entry:
    return Entry(value_of(found), timeline.revision(int(found["mod_revision"])))
