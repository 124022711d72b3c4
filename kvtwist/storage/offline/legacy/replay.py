"""Applies the unapplied log entries of a format 2 replica, as release 0.0 would have.

Today's state machine cannot do it: it has other limits for sessions, so it could apply a retry that
the old one refused, or the reverse. Nodes of that release proposed only single operations without a
time to live, `OpenSession` and `Expire`. Any other entry is refused.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import merge
from operator import itemgetter
from struct import Struct

from kvtwist.core.cluster.groups import FIRST_GENERATION
from kvtwist.core.raft import EntryKind, Restored
from kvtwist.core.state.commands import NO_SESSION, Expire, OpenSession, decode
from kvtwist.core.state.execution import execute
from kvtwist.core.state.fields import FieldReader, MalformedBytes
from kvtwist.core.state.operations import Operation, read_operation
from kvtwist.core.state.records import EXISTS, RecordTuple
from kvtwist.core.state.steps import Part
from kvtwist.errors import StoreDamaged
from kvtwist.storage import layout
from kvtwist.storage.checksums import decode_frame
from kvtwist.storage.engine import Engine
from kvtwist.storage.offline.legacy.records import (
    KEYSPACE,
    Records,
    read_key,
    read_record,
    snapshot_of,
)
from kvtwist.storage.states import FIRST_DATA_VERSION, Header, load_header, read_session

_WRITE_KIND = b"\x01\x01"
_WRITE = Struct(">QQIQQQBB")
_SESSIONS_MAX = 4096
_WINDOW = 1024
_ANSWERS_MAX = 1 << 19
_IDLE_MS_MAX = 24 * 3600 * 1000
_EMPTY = Header(FIRST_DATA_VERSION, FIRST_GENERATION, 0, 0, 0, 0, 0)


@dataclass(slots=True)
class _Session:
    idle_ms: int
    expires_at_ms: int
    lowest_unanswered: int = 0
    answered: set[int] = field(default_factory=set)


class Replay:
    """The state of a replica after the last entry of its *log*. Changes stay in memory.

    :raises StorageError, MalformedBytes, UnknownKind: the replica is damaged; `chunks` too.

    :ivar index: of the last entry; at least 1, because a restored log must not begin at 0.
    """

    def __init__(self, engine: Engine, group: int, log: Restored) -> None:
        self._engine = engine
        self._group = group
        self._header = header = load_header(group, engine) or _EMPTY
        self._revision, self._now_ms = header.revision, header.log_time_ms
        self.key_count = header.key_count
        self._changes: dict[bytes, RecordTuple | None] = {}
        self._sessions = self._load_sessions()
        self._answers = sum(len(each.answered) for each in self._sessions.values())
        first, last = log.compacted_index, log.compacted_index + len(log.entries)
        if not first <= header.applied_index <= last:
            raise StoreDamaged(
                f"its state is at entry {header.applied_index}, its log from {first} to {last}"
            )
        for entry in log.entries[header.applied_index - first :]:
            if entry.kind is EntryKind.DATA:
                self._apply(entry.index, entry.data)
        self.index = max(last, 1)

    def chunks(self) -> Iterator[bytes]:
        """The state as a snapshot in today's format."""
        changed = sorted((key, each) for key, each in self._changes.items() if each is not None)
        records = Records(self.key_count, merge(self._unchanged(), changed, key=itemgetter(0)))
        return snapshot_of(self._revision, self.index, self._now_ms, records)

    def _scan(self, kind: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self._engine.scan(*layout.data_range(kind, self._group, self._header.data_version))

    def _unchanged(self) -> Iterator[tuple[bytes, RecordTuple]]:
        found = 0
        for stored, frame in self._scan(layout.RECORD):
            found += 1
            key = read_key(stored[layout.DATA_PREFIX_BYTES :])
            if key not in self._changes:
                yield key, read_record(decode_frame(stored, frame))
        if found != self._header.key_count:
            raise StoreDamaged(f"it has {found} records, not {self._header.key_count}")

    def _load_sessions(self) -> dict[int, _Session]:
        sessions = {}
        for key, frame in self._scan(layout.SESSION):
            each = read_session(key, frame)
            sessions[each.id] = _Session(each.idle_ms, each.expires_at_ms, each.lowest_unanswered)
        for key, frame in self._scan(layout.ANSWER):
            decode_frame(key, frame)
            session = sessions.get(int.from_bytes(key[-16:-8], "big"))
            if session is None:
                raise StoreDamaged("an answer belongs to a session that does not exist")
            session.answered.add(int.from_bytes(key[-8:], "big"))
        return sessions

    def _apply(self, index: int, data: bytes) -> None:
        if data.startswith(_WRITE_KIND):
            self._write(FieldReader(data, len(_WRITE_KIND)))
            return
        command = decode(data)
        self._now_ms = max(self._now_ms, command.stamp_ms)
        if isinstance(command, OpenSession):
            is_current = command.generation == self._header.generation
            if is_current and len(self._sessions) < _SESSIONS_MAX:
                idle_ms = min(command.idle_ms, _IDLE_MS_MAX)
                self._sessions[index] = _Session(idle_ms, self._now_ms + idle_ms)
        elif isinstance(command, Expire):
            ends = sorted((each.expires_at_ms, id) for id, each in self._sessions.items())
            for end_ms, id in ends[: command.limit]:
                if end_ms <= min(command.until_ms, self._now_ms):
                    self._answers -= len(self._sessions.pop(id).answered)
        else:
            raise MalformedBytes(f"entry {index} has a command that no node proposed")

    def _write(self, reader: FieldReader) -> None:
        stamp_ms, generation, keyspace, session, seq, lowest, *counts = reader.fields(_WRITE)
        if keyspace or counts != [0, 1]:
            raise MalformedBytes("an entry has a write that no node proposed")
        operation = read_operation(reader)
        reader.end()
        self._now_ms = max(self._now_ms, stamp_ms)
        if generation != self._header.generation:
            return
        if session == NO_SESSION or self._admit(session, seq, lowest):
            self._perform(operation)

    def _admit(self, id: int, seq: int, lowest: int) -> bool:
        """Whether a write in a session takes place: not if it is a retry, or is refused."""
        session = self._sessions.get(id)
        if session is None or session.expires_at_ms <= self._now_ms:
            return False
        session.expires_at_ms = self._now_ms + session.idle_ms
        if lowest > session.lowest_unanswered:
            kept = {each for each in session.answered if each >= lowest}
            self._answers -= len(session.answered) - len(kept)
            session.lowest_unanswered, session.answered = lowest, kept
        is_in_window = 0 <= seq - session.lowest_unanswered < _WINDOW
        if not is_in_window or seq in session.answered or self._answers >= _ANSWERS_MAX:
            return False
        session.answered.add(seq)
        self._answers += 1
        return True

    def _perform(self, operation: Operation) -> None:
        if getattr(operation, "version", None) == EXISTS:
            return  # then an ordinary version, which no record had
        write = Part((), (operation,), (0,))
        for version, key, record in execute(write, self._get, self._revision, self._now_ms)[2]:
            self._revision = version
            self.key_count += (record is not None) - (self._get(key) is not None)
            self._changes[key] = record

    def _get(self, key: bytes) -> RecordTuple | None:
        if key in self._changes:
            return self._changes[key]
        prefix = layout.data_prefix(layout.RECORD, self._group, self._header.data_version)
        stored = prefix + KEYSPACE + key
        frame = self._engine.get(stored)
        return None if frame is None else read_record(decode_frame(stored, frame))
