"""Answers clients that wait until a key changes.

The partition's replica here parks the read (`kvtwist.node.partitions.parked_reads`), and the
connection ends it when its time is up. A client whose request ends without a change asks again. So
a node needs to remember nothing about it.
"""

from __future__ import annotations

from twisted.protocols import amp

from kvtwist.core.state.records import FoundRecord
from kvtwist.node.partitions.interface import Partitions
from kvtwist.node.requests.router import Router
from kvtwist.wire.commands import Wait
from kvtwist.wire.connection.connection import Arguments, Connection, Parked, Responder


class Waits:
    """The responder of `Wait`."""

    def __init__(self, router: Router, partitions: Partitions) -> None:
        self._router = router
        self._partitions = partitions

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {Wait: self._wait}

    def _wait(self, connection: Connection, arguments: Arguments) -> Parked:
        key, version = arguments["key"], arguments["version"]
        number = self._router.partition_for(connection.principal.reading, key, None)
        read = self._partitions.wait(number, key, version)
        return Parked(read.addCallback(_answer, version))


def _answer(record: FoundRecord | None, known: int) -> Arguments:
    if record is None:
        return {"version": 0}
    value, version, ttl_ms = record
    if version == known:
        return {"version": version}
    return {"version": version, "value": value, "ttl_ms": ttl_ms or None}
