"""Reads pages of records for clients that go through keys.

A request has the next page of some partitions, so a node remembers nothing about a scan.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, ScanRange
from kvtwist.errors import KvtwistError, MalformedRequest
from kvtwist.node.partitions.interface import Partitions, readable
from kvtwist.node.requests.page_answers import PageAnswer, ScanAnswer, checked_numbers
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import Scan, ScanMany, ScanReverse
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.pages import (
    ANSWER_BYTES_MAX,
    ANSWER_RECORDS_MAX,
    Page,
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
        router, numbers = self._router, checked_numbers(arguments)
        whole = _range(arguments, len(numbers), bool(arguments["reverse"]))._replace(
            separator=arguments["separator"] or b"",
            depth=arguments["prefix_bytes"] or 0,
            passes_locks=bool(arguments["passes_locks"]),
        )
        is_plain = not (whole.reverse or whole.separator or arguments["count_ms"])
        if whole.passes_locks and not (is_plain and len(numbers) == 1):
            raise MalformedRequest("ScanMany passes locks only in a plain page of one partition")
        ranges = [whole] * len(numbers)
        if bounds := arguments["bounds"]:
            if len(bounds) != len(numbers):
                raise MalformedRequest("ScanMany needs a bound for each partition")
            ranges = [whole if each is None else whole.from_bound(each) for each in bounds]
        for each in {*ranges}:
            router.check_range(connection.principal.reading, max(numbers), each.start, each.end)
        if arguments["count_ms"]:
            until = router.seconds() + min(arguments["count_ms"] / 1000, COUNT_SECONDS_MAX)
            answering = PageAnswer(arguments).collect(
                lambda at: Deferred.fromCoroutine(self._count(numbers[at], ranges[at], until))
            )
        else:
            answer = ScanAnswer(arguments, ranges, self._past_a_lock)
            self._read_pages(numbers, ranges, answer)
            answering = answer.done
        return router.with_deadline(answering, ScanMany, router.deadline(arguments))

    def _read_pages(
        self, numbers: Sequence[int], ranges: Sequence[ScanRange], answer: ScanAnswer
    ) -> None:
        """Read as many pages as possible at one moment, and each of the others by itself."""
        is_all = [*numbers] == [*range(len(numbers))]
        if is_all and (shared := self._partitions.scan_shared(ranges)) is not None:
            answer.wait_for(shared, partial(self._shared_ended, numbers, ranges, answer))
        else:
            self._read_from(numbers, ranges, answer, 0)

    def _shared_ended(
        self,
        numbers: Sequence[int],
        ranges: Sequence[ScanRange],
        answer: ScanAnswer,
        result: list[FoundPage] | Failure,
    ) -> None:
        if isinstance(result, Failure):
            for at in range(len(numbers)):
                answer.receive(result, at)
        else:
            answer.receive_first(result)
            self._read_from(numbers, ranges, answer, len(result))

    def _read_from(
        self, numbers: Sequence[int], ranges: Sequence[ScanRange], answer: ScanAnswer, first: int
    ) -> None:
        partitions = self._partitions
        for at in range(first, len(numbers)):
            try:
                if not partitions.scan_into(numbers[at], ranges[at], answer, at):
                    answer.wait_for(partitions.scan(numbers[at], ranges[at]), answer.receive, at)
            except KvtwistError as error:
                answer.receive(Failure(error), at)

    async def _count(self, number: int, wanted: ScanRange, end_seconds: float) -> Page:
        count, wanted = 0, wanted._replace(counts=True)
        while True:
            page = await self._read(number, wanted)
            count += len(page.records) + page.unlisted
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
        page = page._replace(next_key=wanted.bound_after(key))
        return transactions.read(number, key).addCallback(
            lambda found: page.with_records([(key, found)] if found else [])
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
