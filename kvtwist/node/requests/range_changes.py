"""Answers `ReadChanges`: one round of a snapshot (`kvtwist.client.kv.snapshots.copy`).

Unlike a watch, a round misses nothing that took place before it was sent:

1. A quorum confirms the leader.
2. It waits for the intents in its ranges, whose transactions may be decided.
3. It reports the keys that log time has hidden, also if they are not removed yet.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.range_changes import Changed, changed_since, expiring, locked, settled_ms
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import BYTES_MAX, RECORDS_MAX, FoundPage, KeyRange
from kvtwist.errors import MalformedRequest
from kvtwist.node.partitions.interface import Watchable
from kvtwist.node.requests.page_answers import PageAnswer
from kvtwist.node.requests.range_holds import HOLD_SECONDS_MAX
from kvtwist.node.requests.router import Router
from kvtwist.runtime.gather import all_of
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
READ_BYTES_MAX: Final = 4 << 20
"""For a page without values, a partition reads so much."""
_GONE: Final[FoundRecord] = (b"", 0, 0)


class _Round(NamedTuple):
    """:ivar keys_max: for each partition, as *changes_max* is."""

    ranges: Sequence[KeyRange]
    keys_only: bool
    keys_max: int
    changes_max: int
    answer: PageAnswer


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
            holds.hold_all(id, self._partitions.pause_expiry)
        return {}

    def _respond(self, connection: Connection, arguments: Arguments) -> Deferred[Arguments]:
        router, answer, ranges = self._router, PageAnswer(arguments), ranges_of(arguments)
        numbers, revisions, times = answer.numbers, arguments["revisions"], arguments["times"]
        if not ranges or not len(numbers) == len(revisions) == len(times):
            raise MalformedRequest("ReadChanges needs ranges, and a revision and time of each")
        for each in ranges:
            router.check_range(connection.principal.reading, max(numbers), *each)
        keys_max = min(RECORDS_MAX, max(1, ANSWER_RECORDS_MAX // len(numbers)))
        changes_max = arguments["changes_max"] or NATURAL_MAX
        wanted = _Round(ranges, bool(arguments["keys_only"]), keys_max, changes_max, answer)

        def read(at: int) -> Deferred[Page]:
            settled = self._partitions.settled(numbers[at], ranges, bool(arguments["advances"]))
            return settled.addCallback(self._page, wanted, numbers[at], revisions[at], times[at])

        return router.with_deadline(answer.collect(read), ReadChanges, router.deadline(arguments))

    def _page(
        self, machine: StateMachine, wanted: _Round, number: int, revision: int, time_ms: int
    ) -> Any:
        ranges, history, latest = wanted.ranges, machine.history, machine.revision
        assert history is not None, "only the meta group has none"
        now_ms, hidden = settled_ms(machine, ranges), None
        if max(history.forgotten, latest - wanted.changes_max) <= revision <= latest:
            hidden = expiring(machine, ranges, time_ms, machine.log_time_ms)
        if hidden is None or len(hidden) > wanted.keys_max:
            return Page(revision=latest, time_ms=now_ms, note=FORGOTTEN)
        changed = changed_since(history, ranges, revision, wanted.keys_max)
        if not (hidden or changed.keys):
            note = MORE * (changed.revision < latest)
            return Page(revision=changed.revision, time_ms=now_ms, note=note)
        has_intents = _has_intents(machine, ranges)

        async def with_records() -> Page:
            # The state may go on meanwhile.
            records, reached = await self._records(number, changed, wanted.keys_only)
            is_atomic = not has_intents and all(
                record[1] == changed.keys[key].version for key, record in records.items()
            )
            note = (MORE if reached < latest else ATOMIC * is_atomic) | WRITTEN * changed.is_written
            found = [*(dict.fromkeys(hidden, _GONE) | records).items()]
            page = page_of(FoundPage(found, None, reached, now_ms), wanted.keys_only, note)
            unread = Page(revision=revision, time_ms=time_ms, note=MORE)
            return page if wanted.answer.has_room_for(page) else unread

        return Deferred.fromCoroutine(with_records())

    async def _records(
        self, number: int, changed: Changed, keys_only: bool
    ) -> tuple[dict[bytes, FoundRecord], int]:
        """The present records of the first keys, and the revision before the next key's change.
        The history has neither TTLs nor long values."""
        records, left_bytes = dict[bytes, FoundRecord](), READ_BYTES_MAX if keys_only else BYTES_MAX
        for some in _batches(changed):
            put = [key for key in some if changed.keys[key].version and left_bytes >= 0]
            reads = await all_of([self._partitions.read_applied(number, key) for key in put])
            found = dict(zip(put, reads, strict=True))
            for key in some:  # any value may have become long since the change
                if left_bytes < 0:
                    return records, changed.keys[key].first - 1
                record = found.get(key) or _GONE
                records[key] = (b"", *record[1:]) if keys_only else record
                left_bytes -= len(key) + len(record[0])
        return records, changed.revision


def _batches(changed: Changed) -> Iterator[list[bytes]]:
    """The keys that are read together. A long value is the last of them."""
    some: list[bytes] = []
    for key, changes in changed.keys.items():
        some.append(key)
        if changes.is_long or len(some) == READS_AT_ONCE:
            yield some
            some = []
    if some:
        yield some


def _has_intents(machine: StateMachine, ranges: Sequence[KeyRange]) -> bool:
    """A round passes an intent that came after it. But that transaction may be decided by now, and
    other keys may have later writes."""
    return any(map(machine.transactions.is_exclusive, locked(machine, ranges)))
