"""Snapshots: the data of a partition as a stream of bytes, and back.

`Snapshot` takes a frozen view of the data, and gives the stream in chunks. `Restore` takes the
chunks, and gives the data.

::

    stream   =  magic  header  session*  [number of items, item*]  record*  checksum
    header   =  generation, revision, applied index, log time, number of sessions, number of records
    session  =  id, idle time, expiry, lowest unanswered seq, number of answers, answer*
    answer   =  seq, length;  answer
    item     =  length of the name, length of the data;  name  data
    record   =  length of the key, length of the record;  key  record
    checksum =  BLAKE2b-256 of everything before it

Only version 3 has items (`kvtwist.core.state.transactions`). A partition that never took part in a
transaction has none, and keeps version 2.

Sessions are sorted by id, answers by seq, and records by key. So equal data gives equal streams,
and the checksum is also a digest of the data. Replicas must agree on exactly what a snapshot
contains (R13).

Chunks can end anywhere. Records and sessions are encoded when their chunk is needed. So a snapshot
only needs memory for one chunk, and for data that changes meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from hashlib import blake2b
from struct import Struct
from typing import TypeAlias, TypeVar

from kvtwist.core.state.answers import WriteAnswer, decode_answer, encode_answer
from kvtwist.core.state.commands import NO_SESSION
from kvtwist.core.state.fields import (
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    MalformedBytes,
    UnknownKind,
)
from kvtwist.core.state.partition_state import PartitionState, StateView
from kvtwist.core.state.records import (
    HEADER_BYTES,
    REVISION_MAX,
    RecordTuple,
    decode_record,
    encode_header,
)
from kvtwist.core.state.sessions import (
    ANSWERS_MAX,
    SESSIONS_MAX,
    Session,
    Sessions,
)
from kvtwist.core.state.steps import BYTES_MAX
from kvtwist.core.state.transactions import OPEN_MAX

CHUNK_BYTES = 256 << 10

_MAGIC = b"kvtwist state"
_KIND, _VERSION, _VERSION_WITH_ITEMS = 1, 2, 3
_HEAD = Struct(">13sBB")
_HEADER = Struct(">QQQQIQ")
_SESSION = Struct(">QQQQH")
_ANSWER = Struct(">QI")
_LENGTHS = Struct(">II")
_COUNT = Struct(">I")

_CHECKSUM_BYTES = 32
_ANSWER_BYTES_MAX = 1 << 16
_ITEM_BYTES_MAX = 2 * BYTES_MAX

_Put: TypeAlias = Callable[[bytes, RecordTuple], None]


class Snapshot:
    """The data of a partition at one moment."""

    __slots__ = ("_view",)

    def __init__(self, view: StateView) -> None:
        self._view = view

    @property
    def applied_index(self) -> int:
        """The index of the last entry that the snapshot contains."""
        return self._view.applied_index

    def chunks(self, chunk_bytes: int = CHUNK_BYTES) -> Iterator[bytes]:
        """The stream in chunks of *chunk_bytes*. The last two chunks can be shorter. Can be called
        again."""
        checksum = _checksum()
        for chunk in _cut(self._pieces(), chunk_bytes):
            checksum.update(chunk)
            yield chunk
        yield from _cut(iter([checksum.digest()]), chunk_bytes)

    def digest(self) -> bytes:
        """The checksum at the end of the stream."""
        checksum = _checksum()
        for chunk in _cut(self._pieces(), CHUNK_BYTES):
            checksum.update(chunk)
        return checksum.digest()

    def _pieces(self) -> Iterator[bytes]:
        view = self._view
        yield _HEAD.pack(_MAGIC, _KIND, _VERSION_WITH_ITEMS if view.transactions else _VERSION)
        yield _HEADER.pack(
            view.generation,
            view.revision,
            view.applied_index,
            view.log_time_ms,
            len(view.sessions),
            len(view.records),
        )
        for session in view.sessions:
            yield from _session_pieces(session)
        if view.transactions:
            yield _COUNT.pack(len(view.transactions))
        for name, data in view.transactions:
            yield _LENGTHS.pack(len(name), len(data)) + name
            yield data
        for key, record in view.records:
            value = record[0]
            yield _LENGTHS.pack(len(key), HEADER_BYTES + len(value)) + key + encode_header(record)
            yield value


def _session_pieces(session: Session) -> Iterator[bytes]:
    yield _SESSION.pack(
        session.id,
        session.idle_ms,
        session.expires_at_ms,
        session.lowest_unanswered,
        len(session.answers),
    )
    for seq in sorted(session.answers):
        answer = encode_answer(session.answers[seq])
        yield _ANSWER.pack(seq, len(answer)) + answer


def _cut(pieces: Iterator[bytes], chunk_bytes: int) -> Iterator[bytes]:
    """Join the pieces to chunks of *chunk_bytes*. The last chunk can be shorter."""
    assert chunk_bytes >= 1, chunk_bytes
    gathered: list[bytes | memoryview] = []
    room = chunk_bytes
    for piece in pieces:
        if len(piece) < room:
            gathered.append(piece)
            room -= len(piece)
            continue
        # A view avoids a second copy of a long value.
        rest = memoryview(piece)
        while len(rest) >= room:
            gathered.append(rest[:room])
            yield b"".join(gathered)
            rest = rest[room:]
            gathered, room = [], chunk_bytes
        gathered.append(rest)
        room -= len(rest)
    if room < chunk_bytes:
        yield b"".join(gathered)


class Restore:
    """Reads a snapshot's stream, chunk by chunk.

    The result is available only after `finish`. If the stream is damaged or incomplete, a method
    raises, and the replica keeps its old data. Do not use the object after that.

    :param state: an empty state to fill, for example one on disk, if the partition does not fit
        into memory. Do not use it before `finish` returns it. By default a new one in memory.
    :param put: takes the records instead of *state*, which has the fields of the header by then.
    """

    __slots__ = ("_checksum", "_chunks", "_held_bytes", "_parser", "_result", "_tail", "_wanted")

    def __init__(self, state: PartitionState | None = None, put: _Put | None = None) -> None:
        state = PartitionState(0) if state is None else state
        self._parser = _parse(state, state.put if put is None else put)
        self._wanted = next(self._parser)
        self._result: tuple[PartitionState, bytes] | None = None
        self._chunks: list[bytes] = []
        self._held_bytes = 0
        self._checksum = _checksum()
        self._tail = b""

    def feed(self, chunk: bytes) -> None:
        """Read the next chunk.

        :raises MalformedBytes: when the stream is damaged.
        :raises UnknownKind: when another release made the snapshot. Damage can look the same.
        """
        if self._result is not None and chunk:
            raise MalformedBytes("the snapshot goes on after its end")
        self._hash(chunk)
        # Join the chunks only when there are enough bytes. A long value has many chunks.
        self._chunks.append(chunk)
        self._held_bytes += len(chunk)
        if self._held_bytes >= self._wanted:
            self._parse_held()

    def finish(self) -> PartitionState:
        """Check the end of the stream, and return the data.

        :raises MalformedBytes: when the stream is incomplete, or the checksum is wrong.
        """
        if self._result is None:
            raise MalformedBytes(f"the snapshot is cut off: {self._wanted} bytes were expected")
        state, checksum = self._result
        if checksum != self._checksum.digest():
            raise MalformedBytes("the snapshot is damaged: its checksum is not its own")
        return state

    def _hash(self, chunk: bytes) -> None:
        """Hash everything but the last bytes, which can be the checksum."""
        if len(chunk) < _CHECKSUM_BYTES:
            chunk = self._tail + chunk
        else:
            self._checksum.update(self._tail)
        self._checksum.update(memoryview(chunk)[:-_CHECKSUM_BYTES])
        self._tail = chunk[-_CHECKSUM_BYTES:]

    def _parse_held(self) -> None:
        data = b"".join(self._chunks)
        at = 0
        while (end := at + self._wanted) <= len(data):
            piece = data[at:end]
            at = end
            try:
                self._wanted = self._parser.send(piece)
            except StopIteration as done:
                self._result = done.value
                break
        self._chunks = [data[at:]]
        self._held_bytes = len(data) - at
        if self._result is not None and self._held_bytes:
            raise MalformedBytes(f"{self._held_bytes} bytes after the snapshot's end")


def restore(chunks: Iterable[bytes]) -> PartitionState:
    """Read a whole stream.

    :raises MalformedBytes: when it is damaged or incomplete.
    :raises UnknownKind: when another release made the snapshot. Damage can look the same.
    """
    restoring = Restore()
    for chunk in chunks:
        restoring.feed(chunk)
    return restoring.finish()


_Parsed = TypeVar("_Parsed")

_Parser: TypeAlias = Generator[int, bytes, _Parsed]
"""Yields the number of bytes that it needs next. The caller sends exactly these bytes."""


def _parse(state: PartitionState, put: _Put) -> _Parser[tuple[PartitionState, bytes]]:
    """Fill *state*. Returns it with the checksum from the end of the stream."""
    magic, kind, version = _HEAD.unpack((yield _HEAD.size))
    if magic != _MAGIC:
        raise MalformedBytes("this is no snapshot")
    if kind != _KIND or version not in (_VERSION, _VERSION_WITH_ITEMS):
        raise UnknownKind("a snapshot", kind, version)
    (generation, revision, applied_index, log_time_ms, session_count, record_count) = (
        _HEADER.unpack((yield _HEADER.size))
    )
    if revision > REVISION_MAX:
        raise MalformedBytes(f"a revision of {revision}")
    state.generation = generation
    state.revision = revision
    state.applied_index = state.touched_index = applied_index
    state.log_time_ms = log_time_ms
    state.sessions = Sessions((yield from _parse_sessions(session_count, applied_index)))
    if version == _VERSION_WITH_ITEMS:
        yield from _parse_items(state)
    yield from _parse_records(state, record_count, put)
    return state, (yield _CHECKSUM_BYTES)


def _parse_sessions(count: int, id_max: int) -> _Parser[list[Session]]:
    if count > SESSIONS_MAX:
        raise MalformedBytes(f"{count} sessions")
    sessions: list[Session] = []
    latest = NO_SESSION
    for _ in range(count):
        id, idle_ms, expires_at_ms, lowest_unanswered, answer_count = _SESSION.unpack(
            (yield _SESSION.size)
        )
        if not latest < id <= id_max:
            raise MalformedBytes(f"session {id} after {latest}, of at most {id_max}")
        session = Session(id, idle_ms, expires_at_ms, lowest_unanswered)
        session.answers = yield from _parse_answers(answer_count, lowest_unanswered)
        sessions.append(session)
        latest = id
    return sessions


def _parse_answers(count: int, lowest_unanswered: int) -> _Parser[dict[int, WriteAnswer]]:
    answers: dict[int, WriteAnswer] = {}
    latest = lowest_unanswered - 1
    for _ in range(count):
        seq, length = _ANSWER.unpack((yield _ANSWER.size))
        if (
            not latest < seq < lowest_unanswered + ANSWERS_MAX
            or not 0 < length <= _ANSWER_BYTES_MAX
        ):
            raise MalformedBytes(f"an answer of {length} bytes to {seq}, after {latest}")
        answers[seq] = decode_answer((yield length))
        latest = seq
    return answers


def _parse_items(state: PartitionState) -> _Parser[None]:
    (count,) = _COUNT.unpack((yield _COUNT.size))
    if not 0 < count <= 2 * OPEN_MAX + 1:
        raise MalformedBytes(f"{count} items of transactions")
    latest = b""
    for _ in range(count):
        name_bytes, data_bytes = _LENGTHS.unpack((yield _LENGTHS.size))
        if not 0 < name_bytes + data_bytes <= _ITEM_BYTES_MAX:
            raise MalformedBytes(f"an item of {name_bytes} and {data_bytes} bytes")
        both = yield name_bytes + data_bytes
        name = both[:name_bytes]
        if name <= latest:
            raise MalformedBytes(f"the item {name[:20]!r} after {latest!r}")
        state.transactions.add(name, both[name_bytes:])
        latest = name


def _parse_records(state: PartitionState, count: int, put: _Put) -> _Parser[None]:
    latest: bytes | None = None
    for _ in range(count):
        key_bytes, record_bytes = _LENGTHS.unpack((yield _LENGTHS.size))
        if not (
            key_bytes <= KEY_BYTES_MAX
            and HEADER_BYTES <= record_bytes <= HEADER_BYTES + VALUE_BYTES_MAX
        ):
            raise MalformedBytes(f"a key of {key_bytes} bytes, a record of {record_bytes}")
        both = yield key_bytes + record_bytes
        key = both[:key_bytes]
        record = decode_record(both, key_bytes)
        version = record[1]
        if (latest is not None and key <= latest) or version > state.revision:
            raise MalformedBytes(f"{key!r} of version {version} after {latest!r}")
        put(key, record)
        latest = key


def _checksum() -> blake2b:
    return blake2b(digest_size=_CHECKSUM_BYTES)
