"""Reads pages of records for clients that go through all keys.

Each page is a request of its own, so a node remembers nothing about a scan.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, ScanRange
from kvtwist.node.partitions.interface import Partitions, readable
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import Scan, ScanReverse
from kvtwist.wire.connection.connection import Arguments, Connection, Responder


class Scans:
    """The responders of `Scan` and `ScanReverse`."""

    def __init__(self, router: Router, partitions: Partitions) -> None:
        self._router = router
        self._partitions = partitions

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {command: partial(self._read, command) for command in (Scan, ScanReverse)}

    def _read(
        self, command: type[amp.Command], connection: Connection, arguments: Arguments
    ) -> Deferred[Arguments]:
        number = arguments["partition"]
        start, end = arguments["start"] or b"", arguments["end"]
        self._router.check_range(connection.principal.reading, number, start, end)
        wanted = ScanRange(
            start,
            end,
            min(arguments["limit"] or RECORDS_MAX, RECORDS_MAX),
            min(arguments["bytes_max"] or BYTES_MAX, BYTES_MAX),
            reverse=command is ScanReverse,
        )
        page: Deferred[Any] = self._partitions.scan(number, wanted)
        page.addBoth(readable).addCallback(self._past_a_lock, number, wanted)
        page.addCallback(_answer, bool(arguments["keys_only"]))
        return self._router.with_deadline(page, command, self._router.deadline(arguments))

    def _past_a_lock(
        self, page: FoundPage, number: int, wanted: ScanRange
    ) -> FoundPage | Deferred[FoundPage]:
        """A locked key is a page of its own. An ordinary read waits for it."""
        transactions = self._router.transactions
        bound = wanted.end if wanted.reverse else wanted.start
        if bound is None or page.next_key != bound or transactions is None:
            return page
        key = bound[:-1] if wanted.reverse else bound  # undoes `bound_before`
        next_key = wanted.bound_after(key)
        return transactions.read(number, key).addCallback(
            lambda found: FoundPage([(key, found)] if found else [], next_key, page.revision)
        )


def _answer(page: FoundPage, keys_only: bool) -> Arguments:
    records = [record for _, record in page.records]
    ttls = [ttl_ms for _, _, ttl_ms in records]
    return {
        "keys": [key for key, _ in page.records],
        "values": None if keys_only else [value for value, _, _ in records],
        "versions": [version for _, version, _ in records],
        "ttls": ttls if any(ttls) else None,
        "next_key": page.next_key,
        "revision": page.revision,
    }
