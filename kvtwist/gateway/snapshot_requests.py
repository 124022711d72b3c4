"""Answers `ReadSnapshot`. No gateway can make the writers of another wait, so it has no rounds."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.state.scan import KeyRange
from kvtwist.errors import MalformedRequest, TooLarge
from kvtwist.gateway.records import ExternalRecords
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.requests.router import Router
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.wire.amp.arguments import NUMBERS_MAX
from kvtwist.wire.commands import ReadSnapshot
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.pages import answer_of, page_of, ranges_of

BYTES_MAX: Final = 128 << 20


class SnapshotRequests:
    """The responder of `ReadSnapshot`."""

    def __init__(self, router: Router, records: ExternalRecords) -> None:
        self._router = router
        self._records = records
        self._turns = Semaphore(PAGES_AT_ONCE)

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {ReadSnapshot: self._respond}

    def _respond(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        router, ranges = self._router, ranges_of(arguments)
        if not ranges or any(a.end is None or a.end > b.start for a, b in pairwise(ranges)):
            raise MalformedRequest("ReadSnapshot needs ranges that are disjoint and ascending")
        for each in ranges:
            router.check_range(connection.principal.reading, 0, *each)
        keys_only, bytes_max = bool(arguments["keys_only"]), min(arguments["bytes_max"], BYTES_MAX)
        reading = self._turns.run(self._read, ranges, keys_only, bytes_max)
        return router.with_deadline(reading, ReadSnapshot, router.deadline(arguments))

    async def _read(self, ranges: Sequence[KeyRange], keys_only: bool, bytes_max: int) -> Arguments:
        found = await self._records.snapshot(ranges, keys_only, bytes_max)
        if len(found.records) > NUMBERS_MAX:
            text = f"a gateway's snapshot has at most {NUMBERS_MAX:,} keys: use a longer prefix"
            raise TooLarge(text, limit=NUMBERS_MAX)
        return answer_of([page_of(found, keys_only)])
