"""Reads pages of records for clients that go through keys.

A request has the next page of some partitions, so a node remembers nothing about a scan.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, ScanRange
from kvtwist.errors import MalformedRequest
from kvtwist.node.partitions.interface import Partitions, readable
from kvtwist.node.requests.page_answers import PageAnswer
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import Scan, ScanMany, ScanReverse
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.pages import (
    ANSWER_BYTES_MAX,
    ANSWER_RECORDS_MAX,
    ATOMIC,
    Page,
    answer_of,
    cut_range,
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

        keys_only, deadline = bool(arguments["keys_only"]), self._router.deadline(arguments)
        reading = self._read(number, wanted).addCallback(_answer_of_one, keys_only)
        return self._router.with_deadline(reading, command, deadline)

    def _scan_many(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        router, answer = self._router, PageAnswer(arguments)
        numbers, keys_only = answer.numbers, bool(arguments["keys_only"])
        whole = _range(arguments, len(numbers), bool(arguments["reverse"]))._replace(
            separator=arguments["separator"] or b"",
            depth=arguments["prefix_bytes"] or 0,
            passes_locks=bool(arguments["passes_locks"]),
        )
        is_plain = not (whole.reverse or whole.separator or arguments["count_ms"])
        if whole.passes_locks and not (is_plain and len(numbers) == 1):
            raise MalformedRequest("ScanMany passes locks only in a plain page of one partition")
        bounds = arguments["bounds"] or (None,) * len(numbers)
        if len(bounds) != len(numbers):
            raise MalformedRequest("ScanMany needs a bound for each partition")
        ranges = [whole if each is None else whole.from_bound(each) for each in bounds]
        for each in {*ranges}:
            router.check_range(connection.principal.reading, max(numbers), each.start, each.end)
        count_until = router.seconds() + min((arguments["count_ms"] or 0) / 1000, COUNT_SECONDS_MAX)

        def fitted(found: FoundPage, at: int) -> Page:
            page = page_of(found, keys_only)
            if arguments["value_sizes"]:
                page = page._replace(values=[b"%d" % len(each[0]) for _, each in found.records])
            if not page.keys or answer.has_room_for(page):
                return page
            first = ranges[at].bound_before(page.keys[0])
            return Page(next_key=first, revision=page.revision, time_ms=page.time_ms)

        def read(at: int) -> Deferred[Page]:
            if arguments["count_ms"]:
                return Deferred.fromCoroutine(self._count(numbers[at], ranges[at], count_until))
            return self._read(numbers[at], ranges[at]).addCallback(fitted, at)

        is_all = not arguments["count_ms"] and [*numbers] == [*range(len(numbers))]
        shared = self._partitions.scan_shared(ranges) if is_all else None
        if shared is None:
            return router.with_deadline(answer.collect(read), ScanMany, router.deadline(arguments))
        answering = shared.addBoth(self._answer_shared, answer, ranges, fitted, read)
        return router.with_deadline(answering, ScanMany, router.deadline(arguments))

    def _answer_shared(
        self,
        result: list[FoundPage] | Failure,
        answer: PageAnswer,
        ranges: Sequence[ScanRange],
        fitted: Callable[[FoundPage, int], Page],
        read: Callable[[int], Deferred[Page]],
    ) -> Any:
        def finish(at: int) -> Deferred[Page]:
            if not isinstance(result, Failure) and at >= len(result):
                return read(at)
            page = result if isinstance(result, Failure) else result[at]
            return maybeDeferred(self._past_a_lock, page, at, ranges[at]).addCallback(fitted, at)

        if isinstance(result, Failure) or len(result) < len(ranges):
            return answer.collect(finish)
        if any(each.next_key is not None for each in result):
            return answer.collect(finish)
        pages = [fitted(each, at) for at, each in enumerate(result)]
        return answer_of(pages, ATOMIC * all(each.next_key is None for each in pages))

    async def _count(self, number: int, wanted: ScanRange, end_seconds: float) -> Page:
        count = 0
        while True:
            page = await self._read(number, wanted)
            count += len(page.records)
            if page.next_key is None or self._router.is_expired(end_seconds):
                return Page(next_key=page.next_key, note=count)
            wanted = wanted.from_bound(page.next_key)
            await self._router.next_turn()

    def _read(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        return self._partitions.scan(number, wanted).addBoth(self._past_a_lock, number, wanted)

    def _past_a_lock(self, result: FoundPage | Failure, number: int, wanted: ScanRange) -> Any:
        """A locked key is a page of its own. An ordinary read waits for it."""
        page: FoundPage = readable(result)
        transactions = self._router.transactions
        bound = wanted.end if wanted.reverse else wanted.start
        if bound is None or page.next_key != bound or transactions is None:
            return page
        key = bound[:-1] if wanted.reverse else bound  # undoes `bound_before`
        next_key = wanted.bound_after(key)
        return transactions.read(number, key).addCallback(
            lambda found: page._replace(records=[(key, found)] if found else [], next_key=next_key)
        )


def _answer_of_one(found: FoundPage, keys_only: bool) -> Arguments:
    page = page_of(found, keys_only)
    return page._asdict() | {
        "values": None if keys_only else page.values,
        "ttls": page.ttls or None,
    }


def _range(arguments: Arguments, partitions: int, reverse: bool) -> ScanRange:
    records_max = min(RECORDS_MAX, max(1, ANSWER_RECORDS_MAX // partitions))
    bytes_max = min(BYTES_MAX, ANSWER_BYTES_MAX // partitions)
    return ScanRange(
        *cut_range(arguments["start"] or b"", arguments["end"]),
        min(arguments["limit"] or records_max, records_max),
        min(arguments["bytes_max"] or bytes_max, bytes_max),
        reverse,
    )
