"""Answers `ReadChanges`: one round of a snapshot (`kvtwist.client.snapshots.copy`).

Unlike a watch, a round misses nothing that took place before it was sent:

1. A quorum confirms the leader.
2. It waits for the intents in its ranges, whose transactions may be decided.
3. It reports the keys that log time has hidden, also if they are not removed yet.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.range_changes import Changed, changed_since, expiring, locked, settled_ms
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, KeyRange
from kvtwist.errors import MalformedRequest
from kvtwist.gather import all_of
from kvtwist.node.partitions.interface import Watchable
from kvtwist.node.requests.range_holds import HOLD_SECONDS_MAX
from kvtwist.node.requests.router import Router
from kvtwist.node.requests.scans import Room, answer_with, checked_partitions
from kvtwist.wire.amp.arguments import NATURAL_MAX
from kvtwist.wire.commands import HoldRanges, ReadChanges
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.pages import (
    ANSWER_RECORDS_MAX,
    ATOMIC,
    FORGOTTEN,
    MORE,
    WRITTEN,
    Page,
    page_of,
    ranges_of,
)

READS_AT_ONCE: Final = 64
_GONE: Final[FoundRecord] = (b"", 0, 0)


class _Round(NamedTuple):
    """:ivar keys_max: for each partition, as *changes_max* is."""

    ranges: Sequence[KeyRange]
    keys_only: bool
    advances: bool
    keys_max: int
    changes_max: int
    room: Room


class RangeChanges:
    """The responders of `ReadChanges` and `HoldRanges`."""

    def __init__(self, router: Router, partitions: Watchable) -> None:
        self._router = router
        self._partitions = partitions

    def responders(self) -> dict[type[amp.Command], Responder]:
        return {ReadChanges: self._respond, HoldRanges: self._hold}

    def _hold(self, connection: Connection, arguments: Arguments) -> Arguments:
        holds, id, ranges = self._router.holds, arguments["hold"], ranges_of(arguments)
        if not ranges:
            holds.end(id)
            return {}
        for each in ranges:
            self._router.check_range(connection.principal.reading, 0, *each)
        holds.begin(id, ranges)
        is_wanted = arguments["stops_time"] and holds.may_hold_all(id)
        if is_wanted and self._partitions.expires_within(ranges, int(1000 * HOLD_SECONDS_MAX)):
            holds.hold_all(id)
        return {}

    def _respond(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        router, numbers, ranges = self._router, checked_partitions(arguments), ranges_of(arguments)
        if not ranges or not len(numbers) == len(arguments["revisions"]) == len(arguments["times"]):
            raise MalformedRequest("ReadChanges needs ranges, and a revision and time of each")
        for each in ranges:
            router.check_range(connection.principal.reading, max(numbers), *each)
        keys_max = min(RECORDS_MAX, max(1, ANSWER_RECORDS_MAX // len(numbers)))
        flags = bool(arguments["keys_only"]), bool(arguments["advances"])
        wanted = _Round(ranges, *flags, keys_max, arguments["changes_max"] or NATURAL_MAX, Room())
        marks = zip(numbers, arguments["revisions"], arguments["times"], strict=True)
        reading = Deferred.fromCoroutine(answer_with([self._page(wanted, *each) for each in marks]))
        return router.with_deadline(reading, ReadChanges, router.deadline(arguments))

    async def _page(self, wanted: _Round, number: int, revision: int, time_ms: int) -> Page:
        machine = await self._partitions.settled(number, wanted.ranges, wanted.advances)
        ranges, history, latest = wanted.ranges, machine.history, machine.revision
        assert history is not None, "only the meta group has none"
        now_ms, hidden = settled_ms(machine, ranges), None
        if max(history.forgotten, latest - wanted.changes_max) <= revision <= latest:
            hidden = expiring(machine, ranges, time_ms, machine.log_time_ms)
        if hidden is None or len(hidden) > wanted.keys_max:
            return Page(revision=latest, time_ms=now_ms, note=FORGOTTEN)
        changed = changed_since(history, ranges, revision, wanted.keys_max)
        is_atomic = _has_no_intents(machine, ranges)
        records, reached = await self._records(number, changed)  # now the state may be later
        is_atomic = is_atomic and all(
            record[1] == changed.keys[key].version for key, record in records.items()
        )
        note = MORE if reached < latest else ATOMIC * is_atomic
        found = FoundPage(
            [*(dict.fromkeys(hidden, _GONE) | records).items()], None, reached, now_ms
        )
        page = page_of(found, wanted.keys_only, note | WRITTEN * changed.is_written)
        return (
            page if wanted.room.take(page) else Page((), (), (), (), None, revision, time_ms, MORE)
        )

    async def _records(self, number: int, changed: Changed) -> tuple[dict[bytes, FoundRecord], int]:
        """The present records of the first keys, and the revision before the next key's change.
        The history has neither TTLs nor long values."""
        keys, records, size_bytes = [*changed.keys], dict[bytes, FoundRecord](), 0
        for at in range(0, len(keys), READS_AT_ONCE):
            some = keys[at : at + READS_AT_ONCE]
            put = [key for key in some if changed.keys[key].version]
            reads = await all_of([self._partitions.read_applied(number, key) for key in put])
            found = dict(zip(put, reads, strict=True))
            for key in some:
                if size_bytes > BYTES_MAX:
                    return records, changed.keys[key].first - 1
                records[key] = record = found.get(key) or _GONE
                size_bytes += len(key) + len(record[0])
        return records, changed.revision


def _has_no_intents(machine: StateMachine, ranges: Sequence[KeyRange]) -> bool:
    """A round passes an intent that came after it. But that transaction may be decided by now, and
    other keys may have later writes."""
    return not any(map(machine.transactions.is_exclusive, locked(machine, ranges)))
