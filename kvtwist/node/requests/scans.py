"""Reads pages of records for clients that go through keys.

A request has the next page of some partitions, so a node remembers nothing about a scan.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, ScanRange
from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.gather import all_of
from kvtwist.node.partitions.interface import Partitions, readable
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import Scan, ScanMany, ScanReverse
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.pages import (
    ANSWER_BYTES_MAX,
    ANSWER_RECORDS_MAX,
    Page,
    Paged,
    answer_of,
    page_of,
)

COUNT_SECONDS_MAX: Final = 1.0


class Scans:
    """The responders of `ScanMany`, and of `Scan` and `ScanReverse` for one partition."""

    def __init__(self, router: Router, partitions: Partitions) -> None:
        self._router = router
        self._partitions = partitions

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {
            ScanMany: self._scan_many,
            Scan: partial(self._scan_one, Scan),
            ScanReverse: partial(self._scan_one, ScanReverse),
        }

    def _scan_one(
        self, command: type[amp.Command], connection: Connection, arguments: Arguments
    ) -> Deferred[Arguments]:
        number, wanted = arguments["partition"], _range(arguments, 1, command is ScanReverse)
        self._router.check_range(connection.principal.reading, number, wanted.start, wanted.end)

        async def answer() -> Arguments:
            page = await self._read(number, wanted, bool(arguments["keys_only"]))
            return page._asdict() | {
                "values": None if arguments["keys_only"] else page.values,
                "ttls": page.ttls or None,
            }

        deadline = self._router.deadline(arguments)
        return self._router.with_deadline(Deferred.fromCoroutine(answer()), command, deadline)

    def _scan_many(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        router, numbers = self._router, checked_partitions(arguments)
        whole = _range(arguments, len(numbers), bool(arguments["reverse"]))._replace(
            separator=arguments["separator"] or b"", depth=arguments["prefix_bytes"] or 0
        )
        bounds = arguments["bounds"] or (None,) * len(numbers)
        if len(bounds) != len(numbers):
            raise MalformedRequest("ScanMany needs a bound for each partition")
        ranges = [whole if each is None else whole.from_bound(each) for each in bounds]
        for number, each in zip(numbers, ranges, strict=True):
            router.check_range(connection.principal.reading, number, each.start, each.end)
        read: Callable[[int, ScanRange], Awaitable[Page]]
        if arguments["count_ms"]:
            seconds = min(arguments["count_ms"] / 1000, COUNT_SECONDS_MAX)
            read = partial(self._count, router.seconds() + seconds)
        else:
            read = partial(self._read_into, Room(), bool(arguments["keys_only"]))
        reading = Deferred.fromCoroutine(answer_with([*map(read, numbers, ranges)]))
        return router.with_deadline(reading, ScanMany, router.deadline(arguments))

    async def _read_into(self, room: Room, keys_only: bool, number: int, wanted: ScanRange) -> Page:
        page = await self._read(number, wanted, keys_only)
        if room.take(page):
            return page
        first = wanted.bound_before(page.keys[0])
        return Page(next_key=first, revision=page.revision, time_ms=page.time_ms)

    async def _count(self, end_seconds: float, number: int, wanted: ScanRange) -> Page:
        count = 0
        while True:
            page = await self._read(number, wanted, True)
            count += len(page.keys)
            if page.next_key is None or self._router.is_expired(end_seconds):
                return Page(next_key=page.next_key, note=count)
            wanted = wanted.from_bound(page.next_key)
            await self._router.next_turn()

    async def _read(self, number: int, wanted: ScanRange, keys_only: bool) -> Page:
        """A locked key is a page of its own. An ordinary read waits for it."""
        page: FoundPage = await self._partitions.scan(number, wanted).addErrback(readable)
        transactions = self._router.transactions
        bound = wanted.end if wanted.reverse else wanted.start
        if bound is not None and page.next_key == bound and transactions is not None:
            key = bound[:-1] if wanted.reverse else bound  # undoes `bound_before`
            found = await transactions.read(number, key)
            records = [(key, found)] if found else []
            page = page._replace(records=records, next_key=wanted.bound_after(key))
        return page_of(page, keys_only)


class Room:
    """The bytes that an answer still has for pages."""

    def __init__(self) -> None:
        self._left_bytes = ANSWER_BYTES_MAX

    def take(self, page: Page) -> bool:
        """Whether *page* may go into the answer."""
        fits = self._left_bytes >= 0 or not page.keys
        self._left_bytes -= page.size_bytes
        return fits


def checked_partitions(arguments: Arguments) -> Sequence[int]:
    numbers: Sequence[int] = arguments["numbers"]
    if not numbers or len({*numbers}) != len(numbers):
        raise MalformedRequest("the request needs partitions, and each only once")
    return numbers


async def answer_with(pages: Sequence[Awaitable[Page]]) -> Arguments:
    """Awaits them together. Each has an error of its own."""

    async def ended(page: Awaitable[Page]) -> Paged:
        try:
            return await page
        except KvtwistError as error:
            return error

    return answer_of(await all_of(Deferred.fromCoroutine(ended(each)) for each in pages))


def _range(arguments: Arguments, partitions: int, reverse: bool) -> ScanRange:
    records_max = min(RECORDS_MAX, max(1, ANSWER_RECORDS_MAX // partitions))
    bytes_max = min(BYTES_MAX, ANSWER_BYTES_MAX // partitions)
    return ScanRange(
        arguments["start"] or b"",
        arguments["end"],
        min(arguments["limit"] or records_max, records_max),
        min(arguments["bytes_max"] or bytes_max, bytes_max),
        reverse,
    )
