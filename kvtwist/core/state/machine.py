"""The state machine of a partition: it applies committed log entries, and answers reads.

* In: the data entries, in the order of the log (`StateMachine.apply`). For Raft's own entries, only
  their index (`StateMachine.skip`).
* Out: one `Answer` for each data entry. Reads change nothing, and depend only on applied entries.

1. **The same entries give the same state on each replica**, to the byte (R17). So the code uses no
   clock, random numbers or settings, and never iterates over a set.
2. **A refused entry is applied, too.** The index and log time advance.
3. **An unreadable entry stops the replica.** `apply` raises, and changes nothing.

**Log time** is the highest stamp of all applied entries. A record or session expires when log time
reaches its expiry. From then on it counts as absent in all reads and writes. So it expires on every
replica at the same entry. An `Expire` entry removes it later. If there are no writes, the leader
proposes an entry at `next_expiry_ms`.

**Versions.** Each change gets the next revision as its version. In a batch, each change has its own
version, in the order of the operations. An operation that changes nothing gets none, and neither
does a touch. The removal of an expired record is a change, too. `kvtwist.core.state.changes` keeps
the latest changes.

The caller must apply all entries in the order of their indexes. All replicas must start with the
same generation and revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeAlias

from kvtwist.core.state.answers import (
    Advanced,
    Answer,
    Expired,
    GenerationMismatch,
    GenerationSet,
    NotWritten,
    SessionOpened,
    WriteAnswer,
    Written,
)
from kvtwist.core.state.changes import DELETED, EXPIRED, PUT, ChangeHistory
from kvtwist.core.state.commands import (
    NO_SESSION,
    Advance,
    Command,
    Expire,
    OpenSession,
    SetGeneration,
    SinglePut,
    Write,
    decode_entry,
)
from kvtwist.core.state.operations import expiry, mismatch, perform
from kvtwist.core.state.outcomes import (
    FAILURES,
    FOUND_BYTES_MAX,
    Changed,
    Found,
    FoundTooMuch,
    Result,
)
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import KEEP_TTL, NEVER, REVISION_MAX, RecordTuple, StateRecord
from kvtwist.core.state.scan import EVERYTHING, ScanPage, ScanRange, scan_page
from kvtwist.core.state.sessions import Session
from kvtwist.core.state.snapshot import Snapshot

NotedChange: TypeAlias = tuple[int, bytes, StateRecord | None]
"""The version of a change, the key, and the new record; ``None``: the key is deleted."""


def execute(
    write: Write, get: Callable[[bytes], StateRecord | None], revision: int, now_ms: int
) -> tuple[WriteAnswer, dict[bytes, StateRecord | None], list[NotedChange]]:
    """Compute what all operations of *write* do together. After a failure there are no changes.

    :param get: returns the current record of a key, unless it has expired.
    :param revision: the version before the first change.
    :param now_ms: the log time.
    :returns: the answer, the new record of each key that changes, and each single change.
    """
    failures = [
        failure
        for index, each in enumerate(write.conditions)
        if (failure := mismatch(index, each.version, get(each.key)))
    ]
    if failures:
        return NotWritten(tuple(failures)), {}, []
    # Later operations see the changes of earlier ones here.
    changes: dict[bytes, StateRecord | None] = {}
    noted: list[NotedChange] = []
    results: list[Result] = []
    found_bytes = 0
    for index, operation in enumerate(write.operations, len(write.conditions)):
        key = operation.key
        before = changes[key] if key in changes else get(key)
        outcome, is_change, record = perform(operation, index, before, revision + 1, now_ms)
        if isinstance(outcome, FAILURES):
            return NotWritten((outcome,)), {}, []
        if isinstance(outcome, Found) and outcome.value is not None:
            found_bytes += len(outcome.value)
            if found_bytes > FOUND_BYTES_MAX:
                return NotWritten((FoundTooMuch(index, outcome.version),)), {}, []
        if is_change:
            revision += 1
            noted.append((revision, key, record))
        if is_change or record is not None:
            changes[key] = record
        results.append(outcome)
    return Written(tuple(results)), changes, noted


class StateMachine:
    """The state machine of one replica.

    :param state: the data to start with: new, or from a snapshot.

    :ivar history: gets each change; ``None`` if nobody can watch the partition here.
    """

    __slots__ = ("_state", "history")

    def __init__(self, state: PartitionState) -> None:
        self._state = state
        self.history: ChangeHistory | None = None

    # -- writing ------------------------------------------------------------------------------

    def apply(self, index: int, data: bytes) -> Answer:
        """Apply the data entry at *index*.

        :raises UnknownKind: when another release wrote it. The replica must stop.
        :raises MalformedBytes: when it is damaged. The replica must stop.
        """
        return self.apply_command(index, decode_entry(data))

    def needed_keys(self, command: Command | SinglePut) -> list[bytes]:
        """The keys whose records *command* reads.

        Records on disk must be loaded before `apply_command`, which never waits for a disk.
        """
        if isinstance(command, SinglePut):
            return [command.key]  # most commands
        match command:
            case Write():
                return [each.key for each in (*command.conditions, *command.operations)]
            case Expire():
                # Log time may grow before this command is applied, but `until_ms` limits the keys.
                return self._state.expired(command.until_ms, command.limit + 1)
            case _:
                return []

    def apply_command(self, index: int, command: Command | SinglePut) -> Answer:
        """Apply the decoded entry at *index*."""
        state = self._state
        assert index == state.applied_index + 1, (index, state.applied_index)
        state.applied_index = index
        if command.stamp_ms > state.log_time_ms:
            state.log_time_ms = command.stamp_ms
        if isinstance(command, SinglePut):
            return self._single_put(command)  # most commands
        return _APPLY[type(command)](self, command)

    def skip(self, index: int) -> None:
        """Note that the entry at *index* is one of Raft's own, and has no data."""
        assert index == self._state.applied_index + 1, (index, self._state.applied_index)
        self._state.applied_index = index

    def _write(self, write: Write) -> Answer:
        state = self._state
        if write.generation != state.generation:
            return GenerationMismatch(write.generation, state.generation)
        if write.session == NO_SESSION:
            return self._execute(write)
        result = state.sessions.admit(
            write.session, write.seq, write.lowest_unanswered, state.log_time_ms
        )
        if not isinstance(result, Session):
            return result
        answer = self._execute(write)
        state.sessions.store_answer(result, write.seq, answer)
        return answer

    def _single_put(self, put: SinglePut) -> Answer:
        """Does the same as `_write`, but faster, for the most frequent command."""
        state = self._state
        if put.generation != state.generation:
            return GenerationMismatch(put.generation, state.generation)
        now_ms, session = state.log_time_ms, None
        if put.session != NO_SESSION:
            result = state.sessions.admit(put.session, put.seq, put.lowest_unanswered, now_ms)
            if not isinstance(result, Session):
                return result
            session = result
        version = state.revision + 1
        assert version <= REVISION_MAX, "the partition has no revisions left"
        state.revision = version
        expires_at_ms = NEVER
        if put.ttl_ms:
            before = state.find(put.key) if put.ttl_ms == KEEP_TTL else None
            expires_at_ms = expiry(now_ms, put.ttl_ms, before)
        state.put(put.key, (put.value, version, expires_at_ms))
        if self.history is not None:
            self.history.note(version, PUT, put.key, put.value)
        answer = Written((Changed(version),))
        if session is not None:
            state.sessions.store_answer(session, put.seq, answer)
        return answer

    def _execute(self, write: Write) -> WriteAnswer:
        """Perform all operations, or none."""
        state = self._state
        answer, changes, noted = execute(write, state.get, state.revision, state.log_time_ms)
        if noted:
            state.revision = noted[-1][0]
            assert state.revision <= REVISION_MAX, "the partition has no revisions left"
        for key, record in changes.items():
            state.replace(key, record)
        self._note(noted)
        return answer

    def _note(self, changes: Iterable[NotedChange]) -> None:
        """Add *changes* to the history. Each has its version, the key and the new record."""
        if self.history is not None:
            for version, key, record in changes:
                if record is None:
                    self.history.note(version, DELETED, key, b"")
                else:
                    self.history.note(version, PUT, key, record.value)

    def _open(self, command: OpenSession) -> Answer:
        state = self._state
        if command.generation != state.generation:
            return GenerationMismatch(command.generation, state.generation)
        index = state.applied_index
        state.sessions.open(index, command.idle_ms, state.log_time_ms)
        return SessionOpened(index, state.generation)

    def _expire(self, command: Expire) -> Answer:
        state, limit = self._state, command.limit
        # Not beyond log time: a record is never removed before it has expired.
        until_ms = min(command.until_ms, state.log_time_ms)
        all_sessions = state.sessions.expired(until_ms)
        sessions = all_sessions[:limit]
        state.sessions.remove(sessions)
        records_max = limit - len(sessions)
        # One key more than the limit shows whether another entry is needed.
        keys = state.expired(until_ms, records_max + 1)
        for key in keys[:records_max]:
            state.remove(key)
            state.revision += 1
            if self.history is not None:
                self.history.note(state.revision, EXPIRED, key, b"")
        removed = len(keys[:records_max])
        assert state.revision <= REVISION_MAX, "the partition has no revisions left"
        is_more = len(all_sessions) > len(sessions) or len(keys) > removed
        return Expired(len(sessions), removed, is_more)

    def _advance(self, command: Advance) -> Answer:
        return Advanced(self._state.log_time_ms)

    def _set_generation(self, command: SetGeneration) -> Answer:
        state = self._state
        if command.generation != state.generation:
            return GenerationMismatch(command.generation, state.generation)
        state.generation = command.new_generation
        return GenerationSet(command.new_generation)

    # -- reading ------------------------------------------------------------------------------

    @property
    def generation(self) -> int:
        """The version of the partition's membership."""
        return self._state.generation

    @property
    def revision(self) -> int:
        """The version of the last change."""
        return self._state.revision

    @property
    def applied_index(self) -> int:
        return self._state.applied_index

    @property
    def log_time_ms(self) -> int:
        """The highest stamp of all applied entries."""
        return self._state.log_time_ms

    @property
    def key_count(self) -> int:
        """The number of keys, with expired ones that are not removed yet."""
        return self._state.key_count

    @property
    def data_bytes(self) -> int:
        """The size of all keys and values."""
        return self._state.data_bytes

    @property
    def session_count(self) -> int:
        """The number of sessions, with expired ones that are not removed yet."""
        return len(self._state.sessions)

    def next_expiry_ms(self) -> int | None:
        """The log time at which an `Expire` has something to remove; ``None`` if nothing expires.

        This looks at all sessions, so call it rarely.
        """
        return self._state.next_expiry_ms()

    def get(self, key: bytes) -> RecordTuple | None:
        return self._state.find(key)

    def scan(self, wanted: ScanRange = EVERYTHING) -> ScanPage:
        """The first page of the records in this range."""
        state = self._state
        items = state.items(wanted.start, wanted.end)
        return scan_page(items, wanted, state.log_time_ms, state.revision)

    def snapshot(self) -> Snapshot:
        """A snapshot of the data as it is now. Entries can be applied while it is sent or
        stored."""
        return Snapshot(self._state.freeze())

    def digest(self) -> bytes:
        """A hash of all data. Replicas that have applied the same entries have equal digests."""
        return self.snapshot().digest()


_APPLY: Mapping[type[Command], Callable[[StateMachine, Any], Answer]] = {
    Write: StateMachine._write,
    OpenSession: StateMachine._open,
    Expire: StateMachine._expire,
    Advance: StateMachine._advance,
    SetGeneration: StateMachine._set_generation,
}
