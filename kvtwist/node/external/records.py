"""Reads and writes records in an external engine, with the semantics of a kvtwist cluster.

**A write** reads the records that it needs, and computes the new ones with the same function as the
state machine. It writes them if none of them has changed meanwhile. Otherwise it begins again. The
answer of a write in a session goes into the engine with the same transaction. So a retry gets the
same answer at any gateway, and is not done twice.

**The engine has these keys.** All begin with ``kvtwist/``:

* ``cluster``: the format of the data, and the id of the cluster.
* ``data/KEY``: the bytes of a record (`_write_record`).
* ``sessions/ID``: the lowest unanswered seq of a session, in 8 bytes.
* ``sessions/ID/SEQ``: the answer to a write.

**Versions.** The version of a record is its revision in the engine. All changes of a batch have the
same one. The engine chooses it during the write, so computed records have versions above `_NEW`
before.

**Time.** A record has the time at which it expires, by the clocks of the gateways. The engine
deletes the record when its lease has ended, which is some seconds later.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable
from dataclasses import replace
from struct import Struct
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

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
from kvtwist.core.state.machine import execute
from kvtwist.core.state.operations import Put
from kvtwist.core.state.outcomes import without_large_values
from kvtwist.core.state.records import KEEP_TTL, NEVER, FoundRecord, StateRecord, with_time_left
from kvtwist.core.state.scan import FoundPage, ScanRange, scan_page
from kvtwist.core.state.sessions import ANSWERS_MAX, IDLE_MS_MAX, SESSIONS_MAX
from kvtwist.errors import ConfigurationError, NodeFault, Overloaded
from kvtwist.node.partitions.memory import GENERATION
from kvtwist.storage.external import (
    ABSENT,
    NO_LEASE,
    Entry,
    ExternalEngine,
    LeaseEnded,
    NewEntry,
    Transaction,
)

FORMAT: Final = b"1"
ATTEMPTS_MAX: Final = 100
"""A write begins again so often, when other writes have changed its keys."""
PAUSE_SECONDS: Final = 0.002
"""The longest pause before the second attempt. It doubles up to `PAUSE_SECONDS_MAX`."""
PAUSE_SECONDS_MAX: Final = 0.1
FORGET_EVERY: Final = 64
"""After so many writes of a session, the answers that its client has are deleted."""
LEASE_MARGIN_SECONDS: Final = 5
LEASE_SECONDS_MAX: Final = 10**9
"""A record that lives longer has no lease: the engine never deletes it by itself."""

_CLUSTER: Final = b"kvtwist/cluster"
_DATA: Final = b"kvtwist/data/"
_DATA_END: Final = b"kvtwist/data0"
_SESSIONS: Final = b"kvtwist/sessions/"

_NEW: Final = 1 << 62
_PLAIN, _FULL = b"\0", b"\1"
_FIELDS: Final = Struct(">QQ")
_SEQ: Final = Struct(">Q")


class ExternalRecords:
    """The records of one engine.

    :param wall_seconds: the wall clock. The clocks of all gateways must agree.
    :param random: a new number from 0 to 1 at each call, for jitter.

    :ivar engine_name: for people.
    """

    def __init__(
        self,
        reactor: Any,
        engine: ExternalEngine,
        wall_seconds: Callable[[], float],
        random: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self.engine_name = engine.name
        self._wall_seconds = wall_seconds
        self._random = random
        self._leases: dict[int, int] = {}  # by the time at which they end (ms)
        self._forgetting: set[int] = set()
        self._writing: dict[tuple[int, int], list[Deferred[Answer]]] = {}
        self._latest_seqs: dict[int, int] = {}  # by session

    async def cluster_id(self) -> str:
        """The id of the cluster. The first gateway chooses it.

        :raises ConfigurationError: when another release has written the data.
        """
        while True:
            (entry,) = await self._engine.read([_CLUSTER])
            if entry is not None:
                form, _, cluster_id = entry.data.partition(b" ")
                if form != FORMAT:
                    raise ConfigurationError(
                        f"{self._engine.name} has data of another release of kvtwist: start this "
                        "gateway with that release"
                    )
                return cluster_id.decode()
            data = FORMAT + b" " + secrets.token_hex(16).encode()
            await self._engine.write(Transaction({_CLUSTER: ABSENT}, {_CLUSTER: NewEntry(data)}))

    async def count(self) -> int:
        """The number of keys. Those that have expired count until the engine deletes them."""
        return await self._engine.count(_DATA, _DATA_END)

    async def get(self, keys: Iterable[bytes], is_stale: bool = False) -> list[FoundRecord | None]:
        """The records of *keys* at one moment."""
        entries = await self._engine.read([_DATA + key for key in keys], is_stale)
        now_ms = self._now_ms()
        records = [_read_record(entry, now_ms) for entry in entries]
        return [
            with_time_left(record, now_ms) if record and record.expires_at_ms else record
            for record in records
        ]

    async def scan(self, wanted: ScanRange) -> FoundPage:
        end = _DATA_END if wanted.end is None else _DATA + wanted.end
        start = _DATA + wanted.start
        if start >= end:
            return FoundPage([], None, 0)
        most = wanted.records_max + 1  # one more is the beginning of the next page
        found = await self._engine.scan(start, end, most, wanted.bytes_max)
        now_ms = self._now_ms()
        items = ((key[len(_DATA) :], _stored_record(entry)) for key, entry in found.entries)
        page = scan_page(items, wanted, now_ms, found.revision)
        if page.next_key is None and not found.is_complete:
            last_key, _ = found.entries[-1]
            page = page._replace(next_key=last_key[len(_DATA) :] + b"\0")
        return page.found_at(now_ms)

    # -- writing ----------------------------------------------------------------------------------

    async def open_session(self, command: OpenSession) -> SessionOpened:
        idle_ms = min(command.idle_ms, IDLE_MS_MAX)
        session = await self._engine.lease(idle_ms // 1000 + 1)
        key = _session_key(session)
        entry = NewEntry(_SEQ.pack(0), session)
        await self._engine.write(Transaction({key: ABSENT}, {key: entry}))
        return SessionOpened(session, GENERATION)

    async def write(self, command: Write | SinglePut) -> Answer:
        """Carry out *command*, at most once if it is in a session.

        If the client sends it again meanwhile, both requests wait for the same answer. Otherwise
        the retries would make a slow engine even slower.

        :raises Overloaded: when other writes change the same keys all the time.
        """
        write = _as_write(command)
        if write.session == NO_SESSION:
            return await self._write(write)
        place = write.session, write.seq
        answer: Deferred[Answer] = Deferred()
        if place in self._writing:
            self._writing[place].append(answer)
        else:
            self._writing[place] = [answer]
            Deferred.fromCoroutine(self._write(write)).addBoth(self._written, place)
        return await answer

    def _written(self, result: Answer | Failure, place: tuple[int, int]) -> None:
        for answer in self._writing.pop(place):
            answer.callback(result)  # a Failure, too: it becomes the error

    async def _write(self, write: Write) -> Answer:
        if write.generation != GENERATION:
            return GenerationMismatch(write.generation, GENERATION)
        if write.session != NO_SESSION and write.seq >= write.lowest_unanswered + ANSWERS_MAX:
            return BeyondWindow(write.seq, write.lowest_unanswered)
        needed = _needed_keys(write)
        is_retry = self._is_retry(write)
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

    def _is_retry(self, write: Write) -> bool:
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
        keys = [_DATA + key for key in needed]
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
        records = {key: _read_record(entry, now_ms) for key, entry in entries.items()}
        answer, changes, _ = execute(write, records.get, _NEW, now_ms)
        latest = max((entry.revision for entry in entries.values() if entry), default=0)
        if write.session == NO_SESSION and not changes:
            return _with_versions(answer, latest + 1)
        try:
            written: dict[bytes, NewEntry | None] = {
                _DATA + key: None if record is None else await self._new_entry(record, now_ms)
                for key, record in changes.items()
            }
            revisions = {
                _DATA + key: entry.revision if entry else ABSENT for key, entry in entries.items()
            }
            at_most = {}
            if write.session != NO_SESSION:
                key = _answer_key(write.session, write.seq)
                revisions[key] = ABSENT
                written[key] = NewEntry(encode_answer(_to_remember(answer)), write.session)
                at_most[_session_key(write.session)] = _SEQ.pack(write.seq)
            revision = await self._engine.write(Transaction(revisions, written, at_most))
        except LeaseEnded:  # a clock was wrong
            self._leases.clear()
            return None
        return None if revision is None else _with_versions(answer, revision)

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
        if entry.data < lowest:
            # First the lowest seq. Then a delayed write with a lower one cannot be done again.
            forget = Transaction({key: entry.revision}, {key: NewEntry(lowest, session)})
            if await self._engine.write(forget) is None:
                return
            end = _answer_key(session, lowest_unanswered)
            await self._engine.delete(_answer_key(session, 0), end)
        await self._engine.renew(session)

    async def _new_entry(self, record: StateRecord, now_ms: int) -> NewEntry:
        lease = NO_LEASE
        if record.expires_at_ms != NEVER:
            lease = await self._lease_until(record.expires_at_ms, now_ms)
        return NewEntry(_write_record(record), lease)

    async def _lease_until(self, expires_at_ms: int, now_ms: int) -> int:
        """A lease that ends after this time. Records that expire at similar times share one."""
        left_ms = max(0, expires_at_ms - now_ms)
        if left_ms // 1000 > LEASE_SECONDS_MAX:
            return NO_LEASE
        width_ms = 1 << max(13, left_ms.bit_length() - 4)  # 8 s, or a part of a long life
        end_ms = (expires_at_ms // width_ms + 1) * width_ms
        lease = self._leases.get(end_ms)
        if lease is None:
            seconds = (end_ms - now_ms) // 1000 + LEASE_MARGIN_SECONDS
            lease = await self._engine.lease(seconds)
            self._leases = {end: each for end, each in self._leases.items() if end > now_ms}
            self._leases[end_ms] = lease
        return lease

    def _now_ms(self) -> int:
        return int(self._wall_seconds() * 1000)

    async def _pause(self, attempt: int) -> None:
        seconds = min(PAUSE_SECONDS * 2.0**attempt, PAUSE_SECONDS_MAX) * self._random()
        await deferLater(self._reactor, seconds, lambda: None)


def must_forget(command: Write | SinglePut) -> bool:
    """Whether `ExternalRecords.forget_answers` is due after this write."""
    return command.session != NO_SESSION and command.seq % FORGET_EVERY == FORGET_EVERY - 1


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
    return b"%s%016x" % (_SESSIONS, session)


def _answer_key(session: int, seq: int) -> bytes:
    return b"%s%016x/%016x" % (_SESSIONS, session, seq)


def _to_remember(answer: WriteAnswer) -> WriteAnswer:
    """What a session stores of *answer*: no large values of failed conditions."""
    if isinstance(answer, Written):
        return answer
    return NotWritten(without_large_values(answer.failures))


def _with_versions(answer: WriteAnswer, revision: int) -> WriteAnswer:
    """The same answer with the real versions: those above `_NEW` are *revision*."""

    def real(outcome: Any) -> Any:
        is_new = getattr(outcome, "version", 0) > _NEW
        return replace(outcome, version=revision) if is_new else outcome

    if isinstance(answer, Written):
        return Written(tuple(map(real, answer.results)))
    return NotWritten(tuple(map(real, answer.failures)))


# -- the bytes of a record ------------------------------------------------------------------------


def _write_record(record: StateRecord) -> bytes:
    """The value comes first, so people can read it with the engine's own tools. The last byte is 0,
    or 1 after a version and a time of expiry. The version is 0 if it is the entry's revision."""
    value, version, expires_at_ms = record
    if version > _NEW:
        if expires_at_ms == NEVER:
            return value + _PLAIN
        version = 0
    return value + _FIELDS.pack(version, expires_at_ms) + _FULL


def _stored_record(entry: Entry) -> StateRecord:
    data, revision = entry
    if data.endswith(_PLAIN):
        return StateRecord(data[:-1], revision)
    if not data.endswith(_FULL) or len(data) <= _FIELDS.size:
        raise NodeFault("the engine has a record that this release of kvtwist cannot read")
    value_bytes = len(data) - _FIELDS.size - 1
    version, expires_at_ms = _FIELDS.unpack_from(data, value_bytes)
    return StateRecord(data[:value_bytes], version or revision, expires_at_ms)


def _read_record(entry: Entry | None, now_ms: int) -> StateRecord | None:
    record = None if entry is None else _stored_record(entry)
    return None if record is None or record.is_expired(now_ms) else record
