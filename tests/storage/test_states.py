"""State machines in a store: after a crash, the state is what the log says."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state import sessions
from kvtwist.core.state.commands import (
    Advance,
    BulkWrite,
    Command,
    Expire,
    OpenSession,
    VersionCondition,
    Write,
    decode_entry,
    encode,
)
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Increment, Operation, Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import StateRecord
from kvtwist.errors import StoreDamaged
from kvtwist.storage.engine import NOT_CACHED, Batch, NotCached
from kvtwist.storage.layout import ANSWER, RECORD, STATE, data_range, group_key
from kvtwist.storage.record_cache import GROUP_BYTES_MAX, OVERHEAD_BYTES, RECORD_BYTES_MAX
from kvtwist.storage.states import StoredState, load_state, new_state, remove_data
from kvtwist.testing.memory_engine import MemoryEngine
from tests.wire.properties import examples

GROUP = 5
KEYS = [b"a", b"b", b"c", b"d"]

_operations: st.SearchStrategy[Operation] = st.one_of(
    st.builds(Put, st.sampled_from(KEYS), st.binary(max_size=3), st.sampled_from([0, 0, 5, 50])),
    st.builds(Delete, st.sampled_from(KEYS)),
    st.builds(Increment, st.sampled_from(KEYS), st.integers(-5, 5)),
    st.builds(Put, st.sampled_from(KEYS), st.just(b"cas"), st.just(0), st.integers(0, 9)),
)
_stamps = st.integers(0, 200)


def _write(stamp: int, session: int, seq: int, low: int, operations: list[Operation]) -> Write:
    return Write(stamp, 1, session, seq, low, tuple(operations))


_writes: st.SearchStrategy[Command] = st.builds(
    _write,
    _stamps,
    st.sampled_from([0, 0, 0, 1, 1, 2, 9]),
    st.integers(0, 5),
    st.integers(0, 3),
    st.lists(_operations, min_size=1, max_size=3),
)


def _bulk_write(writes: list[Write]) -> BulkWrite:
    return BulkWrite(0, tuple(replace(each, operations=each.operations[:1]) for each in writes))


_commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(_bulk_write, st.lists(_writes, min_size=2, max_size=6)),
    _writes,
    _writes,
    _writes,
    _writes,
    st.builds(OpenSession, _stamps, st.just(1), st.sampled_from([10, 1000])),
    st.builds(Expire, _stamps, _stamps, st.integers(1, 3)),
    st.builds(Advance, _stamps),
)

commands_of: st.SearchStrategy[list[Command]] = st.lists(_commands, min_size=8, max_size=25).map(
    lambda commands: [OpenSession(0, 1, 1000), OpenSession(0, 1, 20), *commands]
)
"""Lists of commands. They begin by opening two sessions."""


class Node:
    """A store with a state machine. The tests use it as a node does.

    :param forgetful: whether the engine's memory lacks a key, so that it must be fetched.
    :param cache_bytes_max: the size of the record cache.
    """

    def __init__(
        self, forgetful: Callable[[], bool], cache_bytes_max: int = GROUP_BYTES_MAX
    ) -> None:
        self.engine = MemoryEngine()
        self.forgetful = forgetful
        self.under_way: list[tuple[Batch, int]] = []
        self.fetched = 0
        self.cache_bytes_max = cache_bytes_max
        self.state = new_state(GROUP, self.engine, self.cached, 1, 0, cache_bytes_max)

    def cached(self, key: bytes) -> bytes | NotCached | None:
        return NOT_CACHED if self.forgetful() else self.engine.get_cached(key)

    def apply_command(self, index: int, command: Command, is_last: bool = True) -> object:
        """Apply *command*.

        :param is_last: whether no more commands follow for now.
        """
        state, entry = self.state, decode_entry(encode(command))
        needed = state.machine.needed_keys(entry)
        while missing := state.records.missing(needed):
            self.fetched += len(missing)
            state.add_fetched(state.records.fetch(self.engine, missing))
        answer = state.machine.apply_command(index, entry)
        state.note(index, entry)
        if is_last:
            state.records.forget_fetched()
        return answer

    def take(self) -> None:
        """Take a batch for the disk."""
        self.under_way.append(self.state.take_batch())

    def commit(self) -> None:
        """Commit the first batch that was taken."""
        if self.under_way:
            batch, number = self.under_way.pop(0)
            self.engine.commit(batch, sync=False)
            self.state.committed(number)

    def restart(self) -> int:
        """Lose everything that is not committed. Return the applied index."""
        self.under_way.clear()
        bytes_max = self.cache_bytes_max
        self.state = load_state(GROUP, self.engine, self.cached, bytes_max) or new_state(
            GROUP, self.engine, self.cached, 1, 0, bytes_max
        )
        return self.state.machine.applied_index

    def close(self) -> None:
        """Take and commit everything."""
        self.take()
        while self.under_way:
            self.commit()


def apply_all(commands: list[Command]) -> StateMachine:
    """Apply the commands to a state machine in memory."""
    machine = StateMachine(PartitionState(1))
    for index, command in enumerate(commands, start=1):
        machine.apply(index, encode(command))
    return machine


def small(*commands: Command) -> Node:
    """Return a node that has applied and committed these commands, one after the other."""
    node = Node(lambda: False)
    for index, command in enumerate(commands, start=1):
        node.apply_command(index, command)
        node.close()
    return node


def put(key: bytes, value: bytes, ttl_ms: int = 0) -> Write:
    return Write(0, 1, 0, 0, 0, (Put(key, value, ttl_ms),))


class StoredStateTests(SynchronousTestCase):
    @examples(100)
    @given(
        st.lists(_commands, min_size=10, max_size=30),
        st.randoms(use_true_random=False),
        st.sampled_from([0, 4 * OVERHEAD_BYTES, GROUP_BYTES_MAX]),
    )
    def test_it_is_the_machine_in_memory(
        self, commands: list[Command], random: random.Random, cache_bytes_max: int
    ) -> None:
        """With random fetches, delays and crashes, the state machine gives the same answers as one
        in memory, and has the same state."""
        commands = [OpenSession(0, 1, 1000), OpenSession(0, 1, 20), *commands]
        expected = StateMachine(PartitionState(1))
        answers = [
            expected.apply(index, encode(command)) for index, command in enumerate(commands, 1)
        ]
        node = Node(lambda: random.random() < 0.5, cache_bytes_max)
        index = 0
        while index < len(commands):
            is_last = random.random() < 0.5
            answer = node.apply_command(index + 1, commands[index], is_last)
            self.assertEqual(answer, answers[index])
            index += 1
            if random.random() < 0.5:
                node.take()
            if random.random() < 0.4:
                node.commit()
            if random.random() < 0.05:
                index = node.restart()
        node.close()
        self.assertEqual(node.state.machine.digest(), expected.digest())
        self.assertEqual(node.restart(), len(commands))
        self.assertEqual(node.state.machine.digest(), expected.digest())
        self.assertEqual(node.state.machine.data_bytes, expected.data_bytes)
        self.assertEqual(node.state.machine.key_count, expected.key_count)
        self.assertEqual(node.state.machine.next_expiry_ms(), expected.next_expiry_ms())

    def test_the_answers_of_a_bulk_write_share_a_key_until_the_last_is_discarded(self) -> None:
        def stored() -> tuple[int, list[int]]:
            node.close()
            node.restart()
            (session,) = node.state.freeze().sessions
            keys = [*node.engine.scan(ANSWER, b"b")]
            return len(keys), sorted(session.answers)

        writes = [
            _write(0, 1, seq, 0, [Delete(b"a"), Put(b"a", b"")][seq % 2 :]) for seq in range(4)
        ]
        node = small(OpenSession(0, 1, 1000), _bulk_write(writes))
        answers = dict(node.state.freeze().sessions[0].answers)
        self.assertEqual(stored(), (1, [0, 1, 2, 3]))
        self.assertEqual(node.state.freeze().sessions[0].answers, answers)
        for index, (seq, lowest, expected) in enumerate(
            [(4, 0, (2, [0, 1, 2, 3, 4])), (5, 3, (3, [3, 4, 5])), (6, 4, (3, [4, 5, 6]))], start=3
        ):
            node.apply_command(index, _write(0, 1, seq, lowest, [Put(b"a", b"")]))
            self.assertEqual(stored(), expected)

    def test_what_is_not_in_memory_is_fetched(self) -> None:
        """Records that are not in memory are fetched, so a partition can be larger than the
        memory."""
        node = Node(lambda: True, cache_bytes_max=0)
        node.apply_command(1, put(b"a", b"1"))
        node.close()
        node.apply_command(
            2, Write(0, 1, 0, 0, 0, (Increment(b"a", 1),), (VersionCondition(b"b", 0),))
        )
        self.assertEqual(node.fetched, 3)

    def test_what_is_under_way_is_not_fetched(self) -> None:
        """A record with an uncommitted change is not fetched, because the engine still has the old
        one."""
        node = Node(lambda: True, cache_bytes_max=0)
        node.apply_command(1, put(b"a", b"1"))
        node.take()
        node.apply_command(2, Write(0, 1, 0, 0, 0, (Increment(b"a", 1),)))
        node.take()
        node.commit()
        node.apply_command(3, Write(0, 1, 0, 0, 0, (Increment(b"a", 1),)))
        self.assertEqual(node.state.machine.get(b"a"), StateRecord(b"3", 3))
        self.assertEqual(node.fetched, 1)

    def test_what_was_fetched_is_forgotten_when_it_is_changed(self) -> None:
        """A fetched record that was changed meanwhile is not used again. A reader sees the
        change."""
        node = Node(lambda: True, cache_bytes_max=0)
        node.apply_command(1, put(b"a", b"1"))
        node.close()
        node.apply_command(2, Write(0, 1, 0, 0, 0, (Increment(b"a", 1),)), is_last=False)
        node.close()
        node.apply_command(3, Write(0, 1, 0, 0, 0, (Increment(b"a", 1),)))
        self.assertEqual(node.state.machine.get(b"a"), StateRecord(b"3", 3))

    def test_a_group_that_is_not_there(self) -> None:
        """An unknown group has no state."""
        self.assertIsNone(load_state(GROUP, MemoryEngine(), lambda _: None))

    def test_answers_are_deleted_with_the_mark(self) -> None:
        """Answers that a session no longer needs are deleted from the disk."""
        writes = [Write(0, 1, 1, seq, seq, (Put(b"a", b"v"),)) for seq in range(50)]
        node = small(OpenSession(0, 1, 1000), *writes)
        self.assertEqual(len(list(node.engine.scan(*data_range(ANSWER, GROUP, 1)))), 1)
        gone = small(OpenSession(0, 1, 1000), *writes, Expire(1000, 1000))
        self.assertEqual(len(list(gone.engine.scan(*data_range(ANSWER, GROUP, 1)))), 0)

    def test_a_session_that_made_room_for_another_one(self) -> None:
        """A dropped session leaves nothing on the disk, and does not return after a restart."""
        self.patch(sessions, "SESSIONS_MAX", 1)
        write = Write(0, 1, 1, 1, 1, (Put(b"a", b"v"),))
        node = small(OpenSession(0, 1, 1000), write, OpenSession(1, 1, 1000))
        digest = node.state.machine.digest()
        node.restart()
        self.assertEqual(node.state.machine.digest(), digest)
        self.assertEqual(list(node.engine.scan(*data_range(ANSWER, GROUP, 1))), [])

    def test_remove_data(self) -> None:
        """`remove_data` deletes all data of one version."""
        node = small(OpenSession(0, 1, 9), Write(0, 1, 1, 0, 0, (Put(b"a", b"v", 5),)))
        batch = Batch()
        remove_data(batch, GROUP, 1)
        node.engine.commit(batch, sync=False)
        left = [key for key, _ in node.engine.scan(b"", b"\xff")]
        self.assertEqual(left, [group_key(STATE, GROUP)])


class RecordCacheTests(SynchronousTestCase):
    """The record cache of a state machine shows only current records."""

    def setUp(self) -> None:
        self.node = Node(lambda: False)
        self.index = 0

    def apply(self, *commands: Command) -> None:
        """Apply the commands, and commit their changes."""
        for command in commands:
            self.index += 1
            self.node.apply_command(self.index, command)
        self.node.close()

    def read(self, key: bytes) -> tuple[bytes, int] | None:
        """Return value and version, as a reader sees them."""
        records = self.node.state.records
        self.assertEqual(records.missing([key]), [])
        found = self.node.state.read(key)
        records.forget_fetched()
        return None if found is None else found[:2]

    def test_it_is_asked_before_the_engine(self) -> None:
        """A cached record is not read from the engine."""
        asked: list[bytes] = []
        self.node.engine.get_cached = asked.append  # type: ignore[assignment, method-assign]
        self.apply(put(b"a", b"1"), put(b"a", b"2"))
        self.read(b"a")
        self.read(b"b")
        self.read(b"b")
        self.assertEqual([key[-1:] for key in asked], [b"a", b"b"])

    def test_what_was_changed(self) -> None:
        """A reader sees the last write, not an earlier cached record."""
        self.apply(put(b"a", b"1"))
        self.read(b"a")
        self.apply(put(b"a", b"2"))
        self.assertEqual(self.read(b"a"), (b"2", 2))

    def test_what_was_not_there(self) -> None:
        """A key that was missing can be written, and then read."""
        self.assertIsNone(self.read(b"a"))
        self.apply(put(b"a", b"1"))
        self.assertEqual(self.read(b"a"), (b"1", 1))

    def test_what_was_removed(self) -> None:
        """A deleted key stays deleted. A new write creates a new record."""
        self.apply(put(b"a", b"1"))
        self.apply(Write(0, 1, 0, 0, 0, (Delete(b"a"),)))
        self.assertIsNone(self.read(b"a"))
        self.apply(put(b"a", b"2"))
        self.assertEqual(self.read(b"a"), (b"2", 3))
        self.assertEqual(self.node.state.machine.key_count, 1)

    def test_what_has_expired(self) -> None:
        """An expired record cannot be read, also before an entry deletes it."""
        self.apply(put(b"a", b"1", ttl_ms=5))
        self.assertEqual(self.read(b"a"), (b"1", 1))
        self.apply(Advance(5))
        self.assertIsNone(self.read(b"a"))
        self.apply(Expire(5, 5))
        self.assertIsNone(self.read(b"a"))
        self.assertEqual(self.node.state.machine.key_count, 0)
        self.apply(put(b"a", b"2"))
        self.assertEqual(self.read(b"a"), (b"2", 3))

    def test_while_the_disk_is_slow(self) -> None:
        """Readers see changes that are not committed yet."""
        for index, value in enumerate([b"1", b"2", b"3"], start=1):
            self.node.apply_command(index, put(b"a", value))
            self.node.take()
            self.assertEqual(self.read(b"a"), (value, index))
        for _ in range(3):
            self.node.commit()
            self.assertEqual(self.read(b"a"), (b"3", 3))

    def test_a_value_that_is_too_large(self) -> None:
        """A value that is too large for the cache replaces the cached one."""
        large = bytes(RECORD_BYTES_MAX)
        self.apply(put(b"a", b"1"))
        self.apply(put(b"a", large))
        self.assertEqual(self.read(b"a"), (large, 2))
        self.apply(put(b"a", b"3"))
        self.assertEqual(self.read(b"a"), (b"3", 3))

    def test_what_was_never_written(self) -> None:
        """S2: after a full disk, the state is loaded from the disk again. Cached records of the old
        state are gone."""
        self.apply(put(b"a", b"1"))
        self.node.apply_command(2, put(b"a", b"2"))
        self.node.take()
        self.assertEqual(self.read(b"a"), (b"2", 2))
        self.assertEqual(self.node.restart(), 1)
        self.assertEqual(self.read(b"a"), (b"1", 1))


class DamageTests(SynchronousTestCase):
    """S3: every changed bit is found when the data is read."""

    @examples(80)
    @given(st.data())
    def test_any_changed_bit(self, data: st.DataObject) -> None:
        """Damage in a header, a session, an answer or a record is an error."""
        node = small(OpenSession(0, 1, 9), Write(0, 1, 1, 0, 0, (Put(b"a", b"value"),)))
        kept = list(node.engine.scan(b"", b"\xff"))
        key, frame = data.draw(st.sampled_from(kept))
        bit = data.draw(st.integers(0, len(frame) * 8 - 1))
        damaged = bytearray(frame)
        damaged[bit // 8] ^= 1 << bit % 8
        batch = Batch()
        batch.put(key, bytes(damaged))
        node.engine.commit(batch, sync=False)

        def use() -> StoredState | None:
            state = load_state(GROUP, node.engine, node.cached)
            assert state is not None
            state.records.missing([b"a"])
            return state

        self.assertRaises(StoreDamaged, use)

    def test_a_record_in_another_place(self) -> None:
        """A sound record under a wrong key is an error."""
        node = small(put(b"a", b"1"), put(b"b", b"2"))
        (first, _), (_, frame) = node.engine.scan(*data_range(RECORD, GROUP, 1))
        batch = Batch()
        batch.put(first, frame)
        node.engine.commit(batch, sync=False)
        state = load_state(GROUP, node.engine, node.cached)
        assert state is not None
        self.assertRaises(StoreDamaged, state.records.missing, [b"a"])
