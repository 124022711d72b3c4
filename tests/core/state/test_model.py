"""The state machine behaves like a simple model, for any entries in any order.

Three machines take the same entries: the model, a normal state machine, and one that is replaced
now and then by a copy from its own snapshot.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import ClassVar, TypeVar

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state import execution, outcomes, sessions, sorted_map
from kvtwist.core.state.answers import (
    Answer,
    BelowWindow,
    BeyondWindow,
    GenerationMismatch,
    NotWritten,
    SessionOpened,
    TooManyAnswers,
    UnknownSession,
    Written,
    decode_answer,
    encode_answer,
)
from kvtwist.core.state.changes import PUT, NodeHistory
from kvtwist.core.state.commands import (
    Advance,
    Command,
    Expire,
    OpenSession,
    SetGeneration,
    VersionCondition,
    Write,
)
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Get, Increment, Operation, Put, Touch
from kvtwist.core.state.outcomes import FoundTooMuch
from kvtwist.core.state.records import EXISTS, KEEP_TTL, RecordTuple, StateRecord
from kvtwist.core.state.scan import ScanRange
from tests.core.state.machines import GENERATION, new
from tests.core.state.model import Model
from tests.seeds import scaled

FIRST_REVISION = 3
ANSWERS_MAX, SESSIONS_MAX, ANSWERS_TOTAL_MAX = 3, 4, 5
FOUND_BYTES_MAX = 140
KEYS = [b"", b"a", b"a\0", b"b", b"\xff"]

keys = st.sampled_from(KEYS)
values = st.sampled_from([b"", b"1", b"-7", b"07", b"x", b"%d" % (2**63 - 1)])
# The distance from the key's current version (`Replicas.with_version`). It is usually 0.
versions = st.sampled_from([0, 0, 0, 1, -1, EXISTS])
ttls_ms = st.sampled_from([0, 0, 1, 5, 20, KEEP_TTL])
times_ms = st.integers(0, 12)
operations: st.SearchStrategy[Operation] = st.one_of(
    st.builds(Put, keys, values, ttls_ms, st.none() | versions),
    st.builds(Delete, keys, st.none() | versions),
    st.builds(Increment, keys, st.sampled_from([1, -1, 2**63 - 1]), ttls_ms),
    st.builds(Get, keys),
    st.builds(Touch, keys, ttls_ms, st.none() | versions),
)
batches = st.lists(operations, min_size=1, max_size=4).map(tuple)
conditions = st.lists(st.builds(VersionCondition, keys, versions), max_size=3).map(tuple)


Part = TypeVar("Part", Operation, VersionCondition)


class Replicas(RuleBasedStateMachine):
    """Gives the same entries to all three machines.

    :cvar met: how often each kind of answer was seen, in all runs (X1).
    """

    met: ClassVar[Counter[type[Answer | FoundTooMuch]]] = Counter()

    def __init__(self) -> None:
        super().__init__()
        self.steady = new(FIRST_REVISION)
        self.steady.history = NodeHistory(1 << 30).begin(0, FIRST_REVISION)
        self.watched: dict[bytes, tuple[bytes, int]] = {}
        self.watched_revision = FIRST_REVISION
        self.restored = new(FIRST_REVISION)
        self.model = Model(
            GENERATION,
            FIRST_REVISION,
            ANSWERS_MAX,
            SESSIONS_MAX,
            ANSWERS_TOTAL_MAX,
            FOUND_BYTES_MAX,
        )
        self.opened: list[int] = []
        self.seqs: Counter[int] = Counter()
        self.sent: list[Write] = []
        self.open(idle_ms=500, after_ms=0)

    def apply_next(self, command: Command) -> Answer:
        """Apply one entry to all three machines, and compare the answers."""
        expected = self.model.apply(command)
        for machine in (self.steady, self.restored):
            answer = machine.apply_next(command)
            assert answer == expected, (command, answer, expected)
            if isinstance(answer, Written | NotWritten):
                assert decode_answer(encode_answer(answer)) == answer
        self.met[type(expected)] += 1
        if isinstance(expected, NotWritten):
            self.met[FoundTooMuch] += isinstance(expected.failures[0], FoundTooMuch)
        return expected

    def stamp(self, after_ms: int) -> int:
        """A stamp that is usually later than the last one. Sometimes it is earlier, as from a new
        leader."""
        return max(0, self.model.now + after_ms - 2)

    def with_version(self, part: Part) -> Part:
        """The same part with the key's current version, or one near it."""
        distance = getattr(part, "version", None)
        if distance is None or distance == EXISTS:
            return part
        record = self.model.get(part.key)
        version = max(0, (record.version if record else 0) + distance)
        return replace(part, version=version)

    @rule(batch=batches, given=conditions, after_ms=times_ms)
    def write(
        self, batch: tuple[Operation, ...], given: tuple[VersionCondition, ...], after_ms: int
    ) -> None:
        self.apply_next(
            Write(
                self.stamp(after_ms),
                self.model.generation,
                0,
                0,
                0,
                tuple(map(self.with_version, batch)),
                tuple(map(self.with_version, given)),
            )
        )

    @rule(idle_ms=st.sampled_from([1, 20, 500, 500]), after_ms=times_ms)
    def open(self, idle_ms: int, after_ms: int) -> None:
        answer = self.apply_next(OpenSession(self.stamp(after_ms), self.model.generation, idle_ms))
        if isinstance(answer, SessionOpened):
            self.opened.append(answer.session)

    @rule(
        which=st.integers(0, 9),
        unanswered=st.integers(0, 4),
        batch=batches,
        given=conditions,
        after_ms=st.integers(0, 4),
    )
    def next_in_session(
        self,
        which: int,
        unanswered: int,
        batch: tuple[Operation, ...],
        given: tuple[VersionCondition, ...],
        after_ms: int,
    ) -> None:
        """A client writes again. Its last few writes have no answer yet."""
        session = self.opened[-1 - which % min(3, len(self.opened))]
        self.seqs[session] += 1
        seq = self.seqs[session]
        lowest = max(0, seq - unanswered)
        write = Write(
            self.stamp(after_ms),
            self.model.generation,
            session,
            seq,
            lowest,
            tuple(map(self.with_version, batch)),
            tuple(map(self.with_version, given)),
        )
        self.sent.append(write)
        self.apply_next(write)

    @rule(batch=batches)
    def unanswered_writes(self, batch: tuple[Operation, ...]) -> None:
        """All clients write, and confirm no answers."""
        for session in list(self.model.sessions):
            self.seqs[session] += 1
            seq, lowest = self.seqs[session], self.model.sessions[session].lowest_unanswered
            batch = tuple(map(self.with_version, batch))
            write = Write(self.model.now, self.model.generation, session, seq, lowest, batch)
            self.sent.append(write)
            self.apply_next(write)

    @rule(key=keys, size=st.sampled_from([FOUND_BYTES_MAX - 10, FOUND_BYTES_MAX + 10]))
    def long_values(self, key: bytes, size: int) -> None:
        """Clients read and delete a value that may be too long for an answer."""
        batch = Put(key, b"." * size), Get(key), Delete(key)
        self.write(batch, given=(), after_ms=2)
        self.unanswered_writes(batch)

    @precondition(lambda self: self.sent)
    @rule(which=st.integers(0, 1000), is_recent=st.booleans(), has_new_generation=st.booleans())
    def retry(self, which: int, is_recent: bool, has_new_generation: bool) -> None:
        """A write arrives again. It changes nothing if the first one was applied (C2)."""
        write = self.sent[-1 - which % (min(4, len(self.sent)) if is_recent else len(self.sent))]
        if has_new_generation:
            write = replace(write, generation=self.model.generation)
        was_applied = (write.session, write.seq) in self.model.applied
        before = self.model.revision, self.records_of(self.steady)
        answer = self.apply_next(write)
        if was_applied:
            assert (self.steady.revision, self.records_of(self.steady)) == before
            assert not isinstance(answer, BeyondWindow), answer

    @rule(which=st.integers(0, 9), lowest=st.integers(0, 6), seq=st.integers(0, 9))
    def invalid_numbers(self, which: int, lowest: int, seq: int) -> None:
        """A client with wrong numbers harms only itself."""
        session = self.opened[which % len(self.opened)]
        put = Put(b"wild", b"%d" % seq)
        write = Write(self.model.now, self.model.generation, session, seq, lowest, (put,))
        self.sent.append(write)
        self.apply_next(write)

    @rule(session=st.sampled_from([2**64 - 1, 10_000]))
    def unknown_session(self, session: int) -> None:
        """A write to an unknown session is refused (C6)."""
        put = Put(b"a", b"never")
        self.apply_next(Write(self.model.now, self.model.generation, session, 1, 1, (put,)))

    @rule(after_ms=times_ms)
    def advance(self, after_ms: int) -> None:
        self.apply_next(Advance(self.stamp(after_ms)))

    @rule(after_ms=times_ms, until_ms=times_ms, limit=st.integers(0, 3))
    def expire(self, after_ms: int, until_ms: int, limit: int) -> None:
        self.apply_next(Expire(self.stamp(after_ms), self.stamp(until_ms), limit))

    @rule(ahead=st.integers(1, 2), is_old=st.booleans())
    def set_generation(self, ahead: int, is_old: bool) -> None:
        generation = self.model.generation
        self.apply_next(SetGeneration(self.model.now, generation - is_old, generation + ahead))

    @rule()
    def skip(self) -> None:
        for machine in (self.steady, self.restored):
            machine.skip(machine.applied_index + 1)
        self.model.index += 1

    @rule(chunk_bytes=st.sampled_from([1, 50, 10_000]))
    def restore_one(self, chunk_bytes: int) -> None:
        """One of the replicas is replaced by a copy from its snapshot (R13)."""
        self.restored = self.restored.restored(chunk_bytes)

    @rule(limit=st.integers(1, 4), start=keys, end=st.none() | keys)
    def scan(self, limit: int, start: bytes, end: bytes | None) -> None:
        expected = [
            key
            for key in sorted(self.model.records)
            if start <= key and (end is None or key < end) and self.model.get(key)
        ]
        found: list[bytes] = []
        next_key: bytes | None = start
        while next_key is not None:
            page = self.steady.scan(ScanRange(next_key, end, limit))
            assert len(page.records) <= limit
            found += [key for key, _ in page.records]
            next_key = page.next_key
        assert found == expected, (found, expected)
        pages = [self.steady.scan(ScanRange(start, end, limit, reverse=True))]
        while (end := pages[-1].next_key) is not None:
            pages.append(self.steady.scan(ScanRange(start, end, limit, reverse=True)))
        assert [key for page in pages for key, _ in page.records] == expected[::-1], pages

    def records_of(self, machine: StateMachine) -> list[tuple[bytes, RecordTuple]]:
        return machine.scan().records

    @invariant()
    def replicas_are_equal(self) -> None:
        """The normal and the restored machine are equal, to the byte (R17)."""
        assert self.steady.digest() == self.restored.digest()

    @invariant()
    def machine_is_like_model(self) -> None:
        for machine in (self.steady, self.restored):
            assert machine.revision == self.model.revision
            assert machine.applied_index == self.model.index
            assert machine.log_time_ms == self.model.now
            assert machine.generation == self.model.generation
            assert machine.key_count == len(self.model.records)
            assert machine.session_count == len(self.model.sessions)
            assert machine.data_bytes == sum(
                len(key) + len(record.value) for key, record in self.model.records.items()
            )
            for key in [*KEYS, b"wild"]:
                assert as_record(self.model, key) == machine.get(key)
        expiries = [record.expires for record in self.model.records.values() if record.expires]
        expiries += [session.used + session.idle for session in self.model.sessions.values()]
        assert self.steady.next_expiry_ms() == min(expiries, default=None)

    @invariant()
    def watchers_know_the_records(self) -> None:
        """A program that has followed all changes knows each key with its value and version."""
        history = self.steady.history
        assert history is not None and history.revision == self.model.revision
        for version, kind, key, value in history.after(self.watched_revision, 100):
            assert version == self.watched_revision + 1 and value is not None
            self.watched_revision = version
            if kind == PUT:
                self.watched[key] = value, version
            else:
                del self.watched[key]
        records = self.model.records.items()
        assert self.watched == {key: (each.value, each.version) for key, each in records}

    @invariant()
    def applied_once(self) -> None:
        """The model itself applies each write at most once (C2)."""
        assert len(set(self.model.applied)) == len(self.model.applied)

    @invariant()
    def answers_are_bounded(self) -> None:
        for session in self.steady._state.sessions._sessions.values():
            assert len(session.answers) <= ANSWERS_MAX
            assert all(
                session.lowest_unanswered <= seq < session.lowest_unanswered + ANSWERS_MAX
                for seq in session.answers
            )


def as_record(model: Model, key: bytes) -> StateRecord | None:
    """The model's record as a `StateRecord`."""
    record = model.get(key)
    if record is None:
        return None
    return StateRecord(record.value, record.version, record.expires or 0)


class ModelTests(SynchronousTestCase):
    """All limits are so small that the runs reach them (X3)."""

    def test_like_the_model(self) -> None:
        """The state machine gives the answers of the model. A write that is sent twice is applied
        once (C2, C6, R13, R17)."""
        self.patch(sessions, "ANSWERS_MAX", ANSWERS_MAX)
        self.patch(sessions, "SESSIONS_MAX", SESSIONS_MAX)
        self.patch(sessions, "ANSWERS_TOTAL_MAX", ANSWERS_TOTAL_MAX)
        self.patch(execution, "FOUND_BYTES_MAX", FOUND_BYTES_MAX)
        self.patch(outcomes, "FOUND_BYTES_MAX", FOUND_BYTES_MAX)
        self.patch(sorted_map, "LEAF_KEYS_MAX", 2)
        self.patch(sorted_map, "LEAF_KEYS_MIN", 1)
        Replicas.met.clear()
        run_state_machine_as_test(
            Replicas,
            settings=settings(deadline=None, max_examples=scaled(150), stateful_step_count=40),
        )
        for answer in (
            Written,
            NotWritten,
            BelowWindow,
            BeyondWindow,
            UnknownSession,
            GenerationMismatch,
            TooManyAnswers,
            FoundTooMuch,
        ):
            self.assertGreater(Replicas.met[answer], 0, f"{answer.__name__} was not met (X1)")
