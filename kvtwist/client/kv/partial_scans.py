"""Scans that leave out unavailable partitions, for tools that must work during an outage."""

from __future__ import annotations

from collections.abc import AsyncIterator, Container
from contextlib import suppress
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred

from kvtwist.client.connections.links import abandon
from kvtwist.client.fanout.scan_pages import Bounds, Pages
from kvtwist.client.kv.cursor import Position
from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.scan import checked_scan, scan
from kvtwist.client.records import Item
from kvtwist.client.sending.tracing import Trace
from kvtwist.errors import Unavailable
from kvtwist.runtime.gather import all_of
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.pages import Page

HEDGE_PART: Final = 0.25
"""A read of several partitions fails as a whole. After this part of its timeout, each partition is
also asked alone."""
_EMPTY: Final = Page([], [], [], [], None, 0)


class PartialScans:
    """A series of scans, which waits for each unavailable partition only once.

    :param only: the partitions to read; by default, all.
    :ivar missing: the partitions that were left out, each with the error of its read.
    :ivar has_read: whether any partition has answered.
    """

    def __init__(self, kv: KV, only: Container[int] | None = None) -> None:
        self.missing: dict[int, Unavailable] = {}
        self.has_read = False
        self._kv = kv
        self._only = only

    async def scan(self, prefix: bytes, **options: Any) -> AsyncIterator[Item]:
        """Yield the readable items, with whole keys. The *options* are those of `checked_scan`."""
        kv, wanted = self._kv, checked_scan(b"", prefix, **options)
        trace = kv.trace("scan", prefix)
        with trace.reporting():
            partition_map = await kv.runner.topology(kv.timeout_seconds)
            async for run in scan(wanted, partition_map, partial(self._pages, trace), Position()):
                for item in run:
                    yield item

    def check_any(self) -> None:
        """Raise the `Unavailable` of an ordinary scan if all partitions were left out."""
        if self.missing and not self.has_read:
            raise next(iter(self.missing.values()))

    def _pages(self, trace: Trace, arguments: Values, bounds: Bounds) -> Deferred[Pages]:
        asked = {
            number: bound
            for number, bound in bounds.items()
            if number not in self.missing and (self._only is None or number in self._only)
        }
        reading = Deferred.fromCoroutine(self._read(trace, arguments, asked))
        return reading.addCallback(lambda pages: dict.fromkeys(bounds, _EMPTY) | pages)

    async def _read(self, trace: Trace, arguments: Values, bounds: Bounds) -> Pages:
        kv, pages = self._kv, Pages()

        async def read_one(number: int) -> None:
            seconds = (1 - HEDGE_PART) * kv.timeout_seconds
            with suppress(Unavailable):
                pages.update(
                    await kv.pages.read(trace, seconds, arguments, {number: bounds[number]})
                )

        async def read_each() -> None:
            if len(bounds) > 1:
                await kv.links.pause(HEDGE_PART * kv.timeout_seconds)
                await all_of(Deferred.fromCoroutine(read_one(number)) for number in bounds)

        hedge = Deferred.fromCoroutine(read_each())
        try:
            if bounds:
                pages.update(await kv.pages.read(trace, kv.timeout_seconds, arguments, bounds))
        except Unavailable as error:
            await hedge
            self.missing |= dict.fromkeys(bounds.keys() - pages.keys(), error)
        finally:
            abandon(hedge)
        self.has_read |= bool(pages)
        return pages
