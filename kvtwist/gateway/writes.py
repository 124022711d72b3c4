"""Carries out writes in an external engine, in the batches of `kvtwist.core.key_queues`.

A batch reads the records that it needs, and computes the new ones with the same function as the
state machine. It commits them if none has changed meanwhile, together with the answers for their
sessions. Otherwise its writes wait for the next batch, up to their deadlines.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvtwist.core.backoff import backoff
from kvtwist.core.key_queues import KeyQueues
from kvtwist.core.state.answers import (
    Answer,
    BeyondWindow,
    GenerationMismatch,
    NotWritten,
    WriteAnswer,
    Written,
    encode_answer,
)
from kvtwist.core.state.commands import NO_SESSION, SinglePut, Write
from kvtwist.core.state.operations import Put, expiry
from kvtwist.core.state.outcomes import Changed, without_large_values
from kvtwist.core.state.records import KEEP_TTL, NEVER, StateRecord
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import KvtwistError, OutcomeUnknown, Refused
from kvtwist.gateway.engines import (
    ABSENT,
    DATA,
    NO_LEASE,
    TURN_RECORD,
    Entry,
    LeaseEnded,
    NewEntry,
    Transaction,
)
from kvtwist.gateway.engines.grouping import PARTS_MAX, GroupedEngine, IsLate, TooLate, never
from kvtwist.gateway.expiry import ExpiredEntries
from kvtwist.gateway.leases import RecordLeases
from kvtwist.gateway.merging import MergedWrites, overwritten_puts, room_wanted, with_revision
from kvtwist.gateway.queued_write import QueuedWrite
from kvtwist.gateway.record_bytes import NEW, is_expired, stored_record, write_record
from kvtwist.gateway.sessions import ExternalSessions, known_answer, remember, session_keys
from kvtwist.gateway.turn_records import TurnRecords
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.runtime.drain import Drain

PAUSE_SECONDS: Final = 0.002
"""The longest pause after the first conflict. It doubles up to `PAUSE_SECONDS_MAX`, which is short
because the contenders are few: one batch at each gateway."""
PAUSE_SECONDS_MAX: Final = 0.01
CROWD: Final = 8
"""A batch with so many writes takes a turn at its keys if they have contenders."""
CONFLICTS_MAX: Final = 2
"""After so many, a smaller one does, too."""

_PUT_ANSWER: Final = encode_answer(Written((Changed(NEW + 1),)))

Entries: TypeAlias = dict[bytes, Entry | None]


class ExternalWrites:
    """:param now_ms: the wall clock.
    :param random: a new number from 0 to 1 at each call.
    """

    def __init__(
        self,
        reactor: Any,
        engine: GroupedEngine,
        sessions: ExternalSessions,
        expired: ExpiredEntries,
        now_ms: Callable[[], int],
        random: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self._sessions = sessions
        self._expired = expired
        self._now_ms = now_ms
        self._random = random
        self._leases = RecordLeases(engine, engine.count_leased)
        self._turn_records = TurnRecords(reactor, engine, now_ms, random())
        self._queues: KeyQueues[QueuedWrite] = KeyQueues(PARTS_MAX)
        self._by_seq: dict[tuple[int, int], QueuedWrite] = {}
        self._start_at = Drain(self._take).extend

    def write(self, command: Write | SinglePut, is_late: IsLate = never) -> Deferred[Answer]:
        """Carry out *command*, at most once if it is in a session."""
        if command.generation != GENERATION:
            return succeed(GenerationMismatch(command.generation, GENERATION))
        session, seq = command.session, command.seq
        if session != NO_SESSION and seq >= command.lowest_unanswered + ANSWERS_MAX:
            return succeed(BeyondWindow(seq, command.lowest_unanswered))
        answer: Deferred[Answer] = Deferred()
        if (queued := self._by_seq.get((session, seq))) is not None:
            queued.requests.append((answer, is_late))
            return answer
        queued = QueuedWrite(_as_write(command), self._sessions.is_retry(command))
        queued.requests.append((answer, is_late))
        if session != NO_SESSION:
            self._by_seq[session, seq] = queued
        if self._queues.begin(queued):
            self._start([queued], queued.keys)
        else:
            self._queues.add(queued)
        return answer

    def _take(self, key: bytes) -> None:
        if taken := self._queues.take(key):
            self._start(*taken)

    def _start(self, writes: list[QueuedWrite], keys: list[Any]) -> None:
        Deferred.fromCoroutine(self._run(writes, keys)).addBoth(self._ended, writes, keys)

    def _ended(self, failure: Failure | None, writes: list[QueuedWrite], keys: list[bytes]) -> None:
        if failure is not None and failure.check(TooLate):
            self._in_time(writes)
        elif failure is not None:
            self._fail([each for each in writes if each.requests], failure)
        self._queues.put_back([each for each in writes if each.requests])
        if self._queues.release(keys):
            self._start_at(keys)

    def _fail(self, writes: Sequence[QueuedWrite], failure: Failure) -> None:
        """One write of many may be the reason, or their number. So smaller batches try again."""
        is_lease = bool(failure.check(LeaseEnded))
        if is_lease:
            self._leases.forget()
        for each in writes:
            if len(writes) > 1 and (is_lease or failure.check(Refused)):
                each.halve(len(writes))
            elif is_lease and not each.has_lost_lease:  # of a record, or a session that is gone
                each.has_lost_lease = each.is_doubtful = True
            else:
                self._end(each, failure)

    def _end(self, queued: QueuedWrite, result: Answer | Failure) -> None:
        self._by_seq.pop((queued.write.session, queued.write.seq), None)
        requests, queued.requests = queued.requests, []
        for answer, _ in requests:
            answer.callback(result)  # a Failure, too: it becomes the error

    def _in_time(self, writes: Sequence[QueuedWrite]) -> list[QueuedWrite]:
        """End the writes whose deadlines have passed. Return those that have not ended."""
        for each in writes:
            if each.requests and each.is_late():
                self._end(each, Failure(TooLate(self._engine.name)))
        return [each for each in writes if each.requests]

    # -- one batch --------------------------------------------------------------------------------

    async def _run(self, writes: list[QueuedWrite], keys: list[bytes]) -> None:
        has_contenders = self._turn_records.has_contenders(keys)
        is_few = len(writes) < (CROWD if has_contenders else CROWD // 2)
        if is_few and all(_is_blind(each.write) for each in writes):
            writes = writes[:1]  # alone it needs no read, and cannot lose
            if not (has_contenders or writes[0].is_doubtful):
                await self._put(writes[0])
                return
        if writes := self._in_time(writes):
            await self._read_and_commit(writes, keys, has_contenders)

    async def _put(self, queued: QueuedWrite) -> None:
        """What `_read_and_commit` would do, in a third of the time. Most writes are such puts."""
        (put,), now_ms = queued.write.operations, self._now_ms()
        assert isinstance(put, Put)
        self._turn_records.look_out(queued.keys, queued.is_late)
        record = StateRecord(put.value, NEW + 1, expiry(now_ms, put.ttl_ms, None))
        transaction = Transaction({}, {DATA + put.key: await self._new_entry(record, now_ms)})
        if queued.write.session != NO_SESSION:
            remember(transaction, queued.write, _PUT_ANSWER)
        revision = await self._engine.write(transaction, queued.is_late)
        if revision is None:  # by its session
            queued.is_doubtful = True
        else:
            self._end(queued, Written((Changed(revision),)))

    async def _read_and_commit(
        self, writes: Sequence[QueuedWrite], keys: Sequence[bytes], has_contenders: bool
    ) -> None:
        turn_records, is_late = self._turn_records, partial(_are_late, writes)
        needs_turn = len(writes) >= CROWD or writes[0].conflicts >= CONFLICTS_MAX
        if has_contenders:
            await turn_records.give_way(keys, is_late)
        else:
            turn_records.look_out(keys, is_late)
        if has_turn_record := has_contenders and needs_turn:
            await turn_records.write(keys, is_late)
        spare, entries = await self._prepare(self._in_time(writes), has_contenders)
        writes = self._in_time(writes)
        if writes and not await self._commit(writes, entries, spare, has_turn_record):
            turn_records.note_contenders(keys)
            for each in writes:
                each.conflicts, each.is_doubtful = each.conflicts + 1, True
            longest = backoff(writes[0].conflicts - 1, PAUSE_SECONDS, PAUSE_SECONDS_MAX)
            await deferLater(self._reactor, longest * self._random())

    async def _prepare(
        self, writes: Sequence[QueuedWrite], has_contenders: bool
    ) -> tuple[range, Entries]:
        """The spare revisions for *writes*, and their entries."""
        count = room_wanted(each.write for each in writes) if len(writes) > 1 else 0
        if overwritten := overwritten_puts(each.write for each in writes):
            entries = await self._read(writes)  # first, because a write that fails needs no room
            found = [(key, stored_record(each).version) for key, each in entries.items() if each]
            count += max((overwritten.get(each, 0) for each in found), default=0)
            return await self._advance(count) if count else range(0), entries
        if not count:
            return range(0), await self._read(writes)
        if has_contenders:  # the shorter the time between read and commit, the better its chance
            return await self._advance(count), await self._read(self._in_time(writes))
        advancing = Deferred.fromCoroutine(self._advance(count))
        entries = await self._read(writes)
        return await advancing, entries

    async def _advance(self, count: int) -> range:
        with suppress(KvtwistError):  # the commit reports it
            return await self._engine.advance(count)
        return range(0)

    async def _read(self, writes: Sequence[QueuedWrite]) -> Entries:
        """The entries that *writes* need. It ends those whose sessions know an answer."""
        keys = _needed_keys(writes)
        asking = [each for each in writes if each.is_doubtful or (keys and len(writes) == 1)]
        own = (key for each in asking for key in session_keys(each.write))
        names = [*(DATA + key for key in keys), *dict.fromkeys(own)]
        if not names:
            return {}
        found = await self._engine.read(names, is_late=partial(_are_late, writes))
        entries = dict(zip(names, found, strict=True))
        if known := {
            each: answer
            for each in asking
            if (answer := known_answer(each.write, entries)) is not None
        }:
            await self._end_known(known, entries)
        return {key: entries[DATA + key] for key in keys}

    async def _end_known(self, known: dict[QueuedWrite, Answer], entries: Entries) -> None:
        """A failover may still lose a stored answer, so a write must confirm it first. If one is
        gone by then, the writes go on, and the conditions of their commit decide."""
        names = (session_keys(each.write)[-1] for each in known)
        stored = {name: entry.revision for name in names if (entry := entries[name])}
        try:
            if stored and await self._engine.write(Transaction(stored, {})) is None:
                return
        except KvtwistError as error:
            for each in known:
                self._end(each, Failure(OutcomeUnknown(f"the write is not confirmed: {error}")))
            return
        for each, answer in known.items():
            self._end(each, answer)

    async def _commit(
        self, writes: Sequence[QueuedWrite], found: Entries, spare: range, has_turn_record: bool
    ) -> bool:
        """Carry out the first of *writes*. Return false if the entries have changed."""
        now_ms, is_contended = self._now_ms(), len(writes) > 1 or writes[0].conflicts > 0
        if (entries := await self._without_expired(found, now_ms)) is None:
            return False
        merged = MergedWrites(entries, spare, now_ms)
        count = sum(1 for _ in takewhile(merged.add, (each.write for each in writes)))
        self._turn_records.note_contenders(merged.overtaken)
        writes, answers = writes[:count], merged.answers()
        transaction = _transaction(writes, answers, entries)
        if has_turn_record:
            transaction.changes[TURN_RECORD] = None
        try:
            for key, record in merged.changes.items():
                transaction.changes[DATA + key] = record and await self._new_entry(record, now_ms)
            is_late = partial(_is_one_late, writes)
            revision = await self._engine.write(transaction, is_late, is_contended)
        except OutcomeUnknown as error:  # not of the writes that were left for the next batch
            for each in writes:
                self._end(each, Failure(error))
            return True
        if revision is not None:
            for each, answer in zip(writes, answers, strict=True):
                self._end(each, with_revision(answer, revision))
        return revision is not None

    async def _without_expired(self, entries: Entries, now_ms: int) -> Entries | None:
        """Delete them. Return ``None`` if one was written meanwhile."""
        found = [*entries.values()]
        alive = [None if is_expired(entry, now_ms) else entry for entry in found]
        if alive == found:
            return entries
        remaining = await self._expired.delete([DATA + key for key in entries], found, now_ms)
        return dict(zip(entries, alive, strict=True)) if remaining == alive else None

    async def _new_entry(self, record: StateRecord, now_ms: int) -> NewEntry:
        lease = NO_LEASE
        if record.expires_at_ms != NEVER:
            lease = await self._leases.until(record.expires_at_ms, now_ms)
        return NewEntry(write_record(record), lease)


def _transaction(
    writes: Sequence[QueuedWrite], answers: Sequence[WriteAnswer], entries: Entries
) -> Transaction:
    """The conditions of a commit, and the answers that it stores."""
    compared = ((key, entries[key]) for key in _needed_keys(writes))
    revisions = {DATA + key: entry.revision if entry else ABSENT for key, entry in compared}
    transaction = Transaction(revisions, {})
    for each, answer in zip(writes, answers, strict=True):
        if each.write.session != NO_SESSION:
            remember(transaction, each.write, encode_answer(_to_remember(answer)))
    return transaction


def _needed_keys(writes: Sequence[QueuedWrite]) -> list[bytes]:
    """The keys whose entries decide what *writes* do. An ordinary put alone needs none."""
    if len(writes) == 1 and _is_blind(writes[0].write):
        return []
    return [*dict.fromkeys(key for each in writes for key in each.keys)]


def _is_blind(write: Write) -> bool:
    match write:
        case Write(operations=(Put(version=None, ttl_ms=ttl_ms),), conditions=()):
            return ttl_ms != KEEP_TTL
    return False


def _are_late(writes: Sequence[QueuedWrite]) -> bool:
    return all(each.is_late() for each in writes)


def _is_one_late(writes: Sequence[QueuedWrite]) -> bool:
    return any(each.is_late() for each in writes)


def _as_write(command: Write | SinglePut) -> Write:
    if isinstance(command, Write):
        return command
    return Write(
        command.stamp_ms,
        command.generation,
        command.session,
        command.seq,
        command.lowest_unanswered,
        (Put(command.key, command.value, command.ttl_ms),),
    )


def _to_remember(answer: WriteAnswer) -> WriteAnswer:
    """What a session stores of *answer*: no large values of failed conditions."""
    if isinstance(answer, Written):
        return answer
    return NotWritten(without_large_values(answer.failures))
