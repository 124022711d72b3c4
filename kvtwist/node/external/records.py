"""Reads and writes records in an external engine, with the semantics of a kvtwist cluster.

**A write** reads the records that it needs, and computes the new ones with the same function as the
state machine. It writes them if none of them has changed meanwhile. Otherwise it begins again. The
answer of a write in a session goes into the engine with the same transaction. So a retry gets the
same answer at any gateway, and is not done twice.

**The engine has these keys.** All begin with ``kvtwist/``:

* ``cluster``: the format of the data, and the id of the cluster.
* ``data/KEY``: the bytes of a record (`kvtwist.node.external.record_bytes`).
* ``sessions/ID``: the lowest unanswered seq of a session, in 8 bytes.
* ``sessions/ID/SEQ``: the answer to a write.

**Versions.** The version of a record is its revision in the engine. All changes of a batch have the
same one.

**Time.** A record has the time at which it expires, by the clocks of the gateways. The engine
deletes the record when its lease has ended (`kvtwist.node.external.leases`), unless a request finds
it expired before (`kvtwist.node.external.expiry`).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from dataclasses import replace
from struct import Struct
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.core.backoff import backoff
from kvtwist.core.state.answers import (
    Answer,
    BelowWindow,
    BeyondWindow,
    GenerationMismatch,
    NotWritten,
    SessionOpened,
    UnknownSession,
    WriteAnswer,
    Written,
    decode_answer,
    encode_answer,
)
from kvtwist.core.state.commands import NO_SESSION, OpenSession, SinglePut, Write
from kvtwist.core.state.execution import execute
from kvtwist.core.state.operations import Put
from kvtwist.core.state.outcomes import Changed, without_large_values
from kvtwist.core.state.records import KEEP_TTL, NEVER, FoundRecord, StateRecord, with_time_left
from kvtwist.core.state.scan import FoundPage, KeyRange, ScanRange
from kvtwist.core.state.sessions import ANSWERS_MAX, IDLE_MS_MAX, SESSIONS_MAX
from kvtwist.errors import ConfigurationError, Overloaded, Unavailable
from kvtwist.node.external.expiry import ExpiredEntries
from kvtwist.node.external.leases import RecordLeases
from kvtwist.node.external.ranges import RangeReads
from kvtwist.node.external.record_bytes import NEW, is_expired, stored_record, write_record
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.storage.external import (
    ABSENT,
    CLUSTER,
    DATA,
    DATA_END,
    NO_LEASE,
    SESSIONS,
    Entry,
    LeaseEnded,
    NewEntry,
    Transaction,
)
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.storage.external.shared_work import SharedWork

FORMAT: Final = b"2"
OLD_FORMAT: Final = b"1"
"""It has the same entries. But its gateways do not know how engines number revisions now."""
ATTEMPTS_MAX: Final = 100
"""A write begins again so often, when other writes have changed its keys."""
PAUSE_SECONDS: Final = 0.002
"""The longest pause before the second attempt. It doubles up to `PAUSE_SECONDS_MAX`."""
PAUSE_SECONDS_MAX: Final = 0.1
FORGET_EVERY: Final = 512
"""After so many writes of a session, the answers that its client has are deleted."""
RENEW_SECONDS: Final = 10
"""The first write after so long does that too. Both renew the session."""

_SEQ: Final = Struct(">Q")
_PUT_ANSWER: Final = encode_answer(Written((Changed(NEW + 1),)))


class ExternalRecords:
    """The records of one engine.

    :param wall_seconds: the wall clock. The clocks of all gateways must agree.
    :param random: a new number from 0 to 1 at each call, for jitter.

    :ivar engine_name: for people.
    """

    def __init__(
        self,
        reactor: Any,
        engine: GroupedEngine,
        wall_seconds: Callable[[], float],
        random: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self.engine_name = engine.name
        self._wall_seconds = wall_seconds
        self._random = random
        self._leases = RecordLeases(engine)
        self.expired = ExpiredEntries(reactor, engine)
        self._ranges = RangeReads(reactor, engine, self.expired, self._now_ms)
        self._forgetting: set[int] = set()
        self._writing = SharedWork[Answer]()
        self._renewed_seconds: dict[int, float] = {}  # by session, the oldest first
        self._latest_seqs: dict[int, int] = {}  # by session

    async def cluster_id(self) -> str:
        """The id of the cluster. The first gateway chooses it.

        :raises ConfigurationError: when another release has written the data.
        """
        await self._engine.prepare()
        while True:
            (entry,) = await self._engine.read([CLUSTER])
            form, _, cluster_id = (entry.data if entry else b"").partition(b" ")
            if form == FORMAT:
                return cluster_id.decode()
            if entry is not None and form != OLD_FORMAT:
                raise ConfigurationError(
                    f"{self._engine.name} has data of another release of kvtwist: start this "
                    "gateway with that release"
                )
            new = NewEntry(FORMAT + b" " + (cluster_id or secrets.token_hex(16).encode()))
            revision = entry.revision if entry else ABSENT
            await self._engine.write(Transaction({CLUSTER: revision}, {CLUSTER: new}))

    async def count(self) -> int:
        """The number of keys. Those that have expired count until the engine deletes them."""
        return await self._engine.count(DATA, DATA_END)

    async def get(self, keys: Sequence[bytes], is_stale: bool = False) -> list[FoundRecord | None]:
        names = [DATA + key for key in keys]
        entries = await self._engine.read(names, is_stale)
        now_ms = self._now_ms()
        if is_stale:
            entries = [None if is_expired(entry, now_ms) else entry for entry in entries]
        else:
            entries = await self.expired.for_read(names, entries, now_ms)
        return _found(entries, now_ms)

    async def get_together(self, keys: Sequence[bytes]) -> list[FoundRecord | None]:
        """`get` at one moment. The deletion of an expired record is later, so it reads again."""
        names, began_ms = [DATA + key for key in keys], self._now_ms()
        for _ in range(ATTEMPTS_MAX):
            entries = await self._engine.read(names)
            if await self.expired.for_read(names, entries, began_ms) == entries:
                return _found(entries, self._now_ms())
        raise Unavailable("keys expire as they are written: compare the clocks of the gateways")

    async def scan(self, wanted: ScanRange) -> FoundPage:
        return await self._ranges.scan(wanted)

    async def snapshot(
        self, ranges: Sequence[KeyRange], keys_only: bool, bytes_max: int
    ) -> FoundPage:
        """All records of disjoint, ascending *ranges* at one moment.

        :raises TooLarge: when they count more than *bytes_max*.
        """
        return await self._ranges.snapshot(ranges, keys_only, bytes_max)

    # -- writing ----------------------------------------------------------------------------------

    async def open_session(self, command: OpenSession) -> SessionOpened:
        idle_ms = min(command.idle_ms, IDLE_MS_MAX)
        session = await self._engine.lease(idle_ms // 1000 + 1 + RENEW_SECONDS, True)
        key = _session_key(session)
        entry = NewEntry(_SEQ.pack(0), session)
        if await self._engine.write(Transaction({key: ABSENT}, {key: entry})) is None:
            raise Unavailable("the id of the new session is in use")  # its answers are another's
        self._note_renewal(session)
        return SessionOpened(session, GENERATION)

    def write(self, command: Write | SinglePut) -> Deferred[Answer]:
        """Carry out *command*, at most once if it is in a session.

        If the client sends it again meanwhile, both requests wait for the same answer. Otherwise
        the retries would make a slow engine even slower.

        :raises Overloaded: when other writes change the same keys all the time.
        """
        if command.session == NO_SESSION:
            return Deferred.fromCoroutine(self._write(command))
        return self._writing.run((command.session, command.seq), lambda: self._write(command))

    async def _write(self, command: Write | SinglePut) -> Answer:
        if command.generation != GENERATION:
            return GenerationMismatch(command.generation, GENERATION)
        session, seq = command.session, command.seq
        if session != NO_SESSION and seq >= command.lowest_unanswered + ANSWERS_MAX:
            return BeyondWindow(seq, command.lowest_unanswered)
        is_retry = self._is_retry(command)
        if isinstance(command, SinglePut) and not (command.ttl_ms or is_retry):  # most writes
            entry = NewEntry(write_record(StateRecord(command.value, NEW + 1)))
            transaction = _transaction(command, {}, {DATA + command.key: entry}, _PUT_ANSWER)
            try:
                if revision := await self._engine.write(transaction):
                    return Written((Changed(revision),))
            except LeaseEnded:
                pass  # the session's
            is_retry = True
        write = _as_write(command)
        needed = _needed_keys(write)
        for attempt in range(ATTEMPTS_MAX):
            entries: dict[bytes, Entry | None] = {}
            if needed or attempt or is_retry:
                entries, known = await self._read(write, needed)
                if known is not None:
                    return known
            answer = await self._try(write, entries)
            if answer is not None:
                return answer
            await self._pause(attempt)
        raise Overloaded("too many clients write this key at the same time: try again later")

    def _is_retry(self, write: Write | SinglePut) -> bool:
        """Whether the engine probably has the answer to *write* already. Other writes are faster if
        they do not look for it."""
        if write.session == NO_SESSION:
            return False
        latest = self._latest_seqs.pop(write.session, -1)
        self._latest_seqs[write.session] = max(latest, write.seq)
        if len(self._latest_seqs) > SESSIONS_MAX:
            del self._latest_seqs[next(iter(self._latest_seqs))]  # the one that was idle longest
        return write.seq <= latest

    async def _read(
        self, write: Write, needed: list[bytes]
    ) -> tuple[dict[bytes, Entry | None], Answer | None]:
        """The entries of the *needed* keys, and the answer to *write* if its session knows one."""
        keys = [DATA + key for key in needed]
        if write.session == NO_SESSION:
            return dict(zip(needed, await self._engine.read(keys), strict=True)), None
        own = [_session_key(write.session), _answer_key(write.session, write.seq)]
        session, known, *found = await self._engine.read([*own, *keys])
        entries = dict(zip(needed, found, strict=True))
        if known is not None:
            return entries, _with_versions(decode_answer(known.data), known.revision)
        if session is None:
            return entries, UnknownSession(write.session)
        (lowest,) = _SEQ.unpack(session.data)
        return entries, BelowWindow(write.seq, lowest) if lowest > write.seq else None

    async def _try(self, write: Write, entries: dict[bytes, Entry | None]) -> Answer | None:
        """Carry out *write*, if *entries* are still as they were. Otherwise return ``None``."""
        now_ms = self._now_ms()
        if any(is_expired(entry, now_ms) for entry in entries.values()):
            names, found = [DATA + key for key in entries], [*entries.values()]
            remaining = await self.expired.delete(names, found, now_ms)
            if remaining != [None if is_expired(entry, now_ms) else entry for entry in found]:
                return None
            entries = dict(zip(entries, remaining, strict=True))
        records = {key: entry and stored_record(entry) for key, entry in entries.items()}
        answer, changes, _ = execute(write, records.get, NEW, now_ms)
        latest = max((entry.revision for entry in entries.values() if entry), default=0)
        if write.session == NO_SESSION and not changes:
            return _with_versions(answer, latest + 1)
        try:
            written: dict[bytes, NewEntry | None] = {
                DATA + key: None if record is None else await self._new_entry(record, now_ms)
                for key, record in changes.items()
            }
            revisions = {
                DATA + key: entry.revision if entry else ABSENT for key, entry in entries.items()
            }
            remembered = encode_answer(_to_remember(answer))
            revision = await self._engine.write(_transaction(write, revisions, written, remembered))
        except LeaseEnded:
            self._leases.forget()
            return None
        return None if revision is None else _with_versions(answer, revision)

    def must_forget(self, command: Write | SinglePut) -> bool:
        """Whether `forget_answers` is due after this write."""
        if command.session == NO_SESSION:
            return False
        renewed = self._renewed_seconds.get(command.session)
        is_old = renewed is None or self._reactor.seconds() - renewed >= RENEW_SECONDS
        return is_old or command.seq % FORGET_EVERY == FORGET_EVERY - 1

    def _note_renewal(self, session: int) -> None:
        self._renewed_seconds.pop(session, None)
        self._renewed_seconds[session] = self._reactor.seconds()
        if len(self._renewed_seconds) > SESSIONS_MAX:
            del self._renewed_seconds[next(iter(self._renewed_seconds))]

    async def forget_answers(self, command: Write | SinglePut) -> None:
        """Delete the answers that the client of this session has, and let the session go on."""
        session = command.session
        if session not in self._forgetting:
            self._forgetting.add(session)
            try:
                await self._forget_answers(session, command.lowest_unanswered)
            finally:
                self._forgetting.discard(session)

    async def _forget_answers(self, session: int, lowest_unanswered: int) -> None:
        key, lowest = _session_key(session), _SEQ.pack(lowest_unanswered)
        (entry,) = await self._engine.read([key])
        if entry is None:
            return
        await self._engine.renew(session)
        self._note_renewal(session)
        if entry.data < lowest:
            # First the lowest seq. Then a delayed write with a lower one cannot be done again.
            forget = Transaction({key: entry.revision}, {key: NewEntry(lowest, session)})
            if await self._engine.write(forget) is None:
                return
            end = _answer_key(session, lowest_unanswered)
            await self._engine.delete(_answer_key(session, 0), end)

    async def _new_entry(self, record: StateRecord, now_ms: int) -> NewEntry:
        lease = NO_LEASE
        if record.expires_at_ms != NEVER:
            lease = await self._leases.until(record.expires_at_ms, now_ms)
        return NewEntry(write_record(record), lease)

    def _now_ms(self) -> int:
        return int(self._wall_seconds() * 1000)

    async def _pause(self, attempt: int) -> None:
        seconds = backoff(attempt, PAUSE_SECONDS, PAUSE_SECONDS_MAX) * self._random()
        await deferLater(self._reactor, seconds, lambda: None)


def _found(entries: Sequence[Entry | None], now_ms: int) -> list[FoundRecord | None]:
    records = [entry and stored_record(entry) for entry in entries]
    return [
        with_time_left(record, now_ms) if record and record.expires_at_ms else record
        for record in records
    ]


def _transaction(
    write: Write | SinglePut,
    revisions: dict[bytes, int],
    changes: dict[bytes, NewEntry | None],
    answer: bytes,
) -> Transaction:
    """In a session it also stores *answer*, and fails if the write was done before."""
    if write.session == NO_SESSION:
        return Transaction(revisions, changes)
    key = _answer_key(write.session, write.seq)
    revisions[key] = ABSENT
    changes[key] = NewEntry(answer, write.session)
    return Transaction(revisions, changes, {_session_key(write.session): _SEQ.pack(write.seq)})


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


def _needed_keys(write: Write) -> list[bytes]:
    """The keys whose records decide what *write* does. An ordinary put needs none."""
    match write:
        case Write(operations=(Put(version=None, ttl_ms=ttl_ms),), conditions=()):
            if ttl_ms != KEEP_TTL:
                return []
    return [*dict.fromkeys(each.key for each in (*write.conditions, *write.operations))]


def _session_key(session: int) -> bytes:
    return b"%s%016x" % (SESSIONS, session)


def _answer_key(session: int, seq: int) -> bytes:
    return b"%s%016x/%016x" % (SESSIONS, session, seq)


def _to_remember(answer: WriteAnswer) -> WriteAnswer:
    """What a session stores of *answer*: no large values of failed conditions."""
    if isinstance(answer, Written):
        return answer
    return NotWritten(without_large_values(answer.failures))


def _with_versions(answer: WriteAnswer, revision: int) -> WriteAnswer:
    """The same answer with the real versions: those above `NEW` are *revision*."""

    def real(outcome: Any) -> Any:
        if type(outcome) is Changed:  # nearly all, and `replace` is slow
            return Changed(revision) if outcome.version > NEW else outcome
        is_new = getattr(outcome, "version", 0) > NEW
        return replace(outcome, version=revision) if is_new else outcome

    if isinstance(answer, Written):
        return Written(tuple(map(real, answer.results)))
    return NotWritten(tuple(map(real, answer.failures)))
