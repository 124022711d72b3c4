"""Snapshots: they contain everything, and damage is always detected."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.commands import Expire, SetGeneration
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Get, Increment, Put
from kvtwist.core.state.snapshot import CHUNK_BYTES, Restore, restore
from tests.core.state.machines import GENERATION, CountingMachine, new
from tests.wire.properties import examples


def full() -> CountingMachine:
    """A machine with all kinds of data."""
    machine = new(revision=100)
    one, two = machine.open(idle_ms=50), machine.open(idle_ms=5000)
    machine.write_once(Put(b"a", b"1"), Put(b"b", b"", ttl_ms=40), Increment(b"n"), stamp_ms=10)
    machine.write_once(Put(b"", b"under the empty key"))
    machine.write(one, 1, 1, Put(b"c", b"3"), Get(b"a"))
    machine.write(two, 9, 8, Put(b"c", b"", version=1))
    machine.write(two, 11, 8, Increment(b"a", 2), Delete(b"none"))
    machine.apply_next(SetGeneration(20, GENERATION, 8))
    machine.skip(machine.applied_index + 1)
    return machine


def stream_of(machine: StateMachine) -> bytes:
    return b"".join(machine.snapshot().chunks())


class SnapshotTests(SynchronousTestCase):
    def test_round_trip(self) -> None:
        """A restored machine has the same data, and behaves in the same way (R13)."""
        machine = full()
        restored = machine.restored()
        for name in (
            "generation", "revision", "applied_index", "log_time_ms", "key_count", "data_bytes",
            "session_count",
        ):  # fmt: skip
            self.assertEqual(getattr(restored, name), getattr(machine, name), name)
        self.assertEqual(restored.next_expiry_ms(), machine.next_expiry_ms())
        self.assertEqual(restored.scan(), machine.scan())
        self.assertEqual(restored.digest(), machine.digest())
        for stamp_ms in (49, 50, 60):
            expire = Expire(stamp_ms, stamp_ms)
            self.assertEqual(restored.apply_next(expire), machine.apply_next(expire))
            self.assertEqual(restored.digest(), machine.digest())

    def test_new_machine(self) -> None:
        """An empty partition can be restored, too."""
        self.assertEqual(new().restored().digest(), new().digest())

    @examples(40)
    @given(st.integers(1, 700), st.lists(st.integers(0, 60), max_size=8))
    def test_any_cut(self, chunk_bytes: int, sizes: list[int]) -> None:
        """The stream can be cut into chunks of any size."""
        machine = full()
        chunks = list(machine.snapshot().chunks(chunk_bytes))
        self.assertLessEqual(max(map(len, chunks)), chunk_bytes)
        stream = b"".join(chunks)
        self.assertEqual(stream, stream_of(machine))
        restoring = Restore()
        for size in sizes:
            restoring.feed(stream[:size])
            stream = stream[size:]
        restoring.feed(stream)
        self.assertEqual(StateMachine(restoring.finish()).digest(), machine.digest())

    def test_large_values(self) -> None:
        """A value that is longer than a chunk is restored."""
        machine = new()
        value = bytes(range(256)) * (4 * CHUNK_BYTES // 256)
        machine.write_once(
            Put(b"a", b"small"), Put(b"b", value), Put(b"c", b""), Put(b"d", value[1:])
        )
        chunks = list(machine.snapshot().chunks())
        self.assertEqual({len(chunk) for chunk in chunks[:-2]}, {CHUNK_BYTES})
        restored = CountingMachine(restore(chunks))
        self.assertEqual(restored.scan(), machine.scan())

    def test_damage(self) -> None:
        """Any changed bit is detected."""
        stream = stream_of(full())
        for at in range(len(stream)):
            for change in (1, 0x80, 0xFF):
                damaged = bytearray(stream)
                damaged[at] ^= change
                with self.assertRaises((MalformedBytes, UnknownKind), msg=f"byte {at}"):
                    restore([bytes(damaged)])

    def test_cut_off(self) -> None:
        """An incomplete stream is refused."""
        stream = stream_of(full())
        for length in range(len(stream)):
            with self.assertRaises(MalformedBytes, msg=f"{length} bytes"):
                restore([stream[:length]])

    def test_too_long(self) -> None:
        """A stream with extra bytes is refused."""
        stream = stream_of(full())
        restoring = Restore()
        self.assertRaises(MalformedBytes, restoring.feed, stream + b"\0")
        restoring = Restore()
        restoring.feed(stream)
        self.assertRaises(MalformedBytes, restoring.feed, b"\0")
        restore([stream, b""])

    def test_another_release(self) -> None:
        """The error says if another release made the snapshot."""
        stream = stream_of(new())
        at = len(b"kvtwist state")
        self.assertEqual(stream[at : at + 2], b"\1\2")
        for version in (1, 4):
            with self.assertRaises(UnknownKind) as raised:
                restore([stream[:at] + bytes((1, version)) + stream[at + 2 :]])
            self.assertEqual(raised.exception.version, version)

    def test_consistent_while_changing(self) -> None:
        """A snapshot has the data of the moment when it was made, even if the data changes
        meanwhile."""
        machine = new()
        session = machine.open()
        for number in range(3000):
            machine.write_once(Put(b"%04d" % number, b"old"))
        machine.write(session, 1, 1, Increment(b"n"))
        expected = machine.digest()
        chunks = machine.snapshot().chunks(1000)
        # Sessions are at the start of the stream, so change them before the first chunk.
        machine.write(session, 1, 1, Increment(b"n"))
        machine.write(session, 2, 2, Increment(b"n"), stamp_ms=5)
        machine.open()
        sent = [next(chunks)]
        for number in range(0, 3000, 2):
            machine.write_once(Put(b"%04d" % number, b"new"), Delete(b"%04d" % (number + 1)))
            machine.write_once(Put(b"%04d+" % number, b"more", ttl_ms=1))
        machine.apply_next(Expire(5000, 5000))
        sent += chunks
        self.assertEqual(StateMachine(restore(sent)).digest(), expected)
        self.assertNotEqual(machine.digest(), expected)

    def test_digest_covers_everything(self) -> None:
        """Any difference in the data gives another digest."""
        digests = {full().digest()}
        for change in (
            lambda machine: machine.write_once(Put(b"a", b"2")),
            lambda machine: machine.advance_to(21),
            lambda machine: machine.skip(machine.applied_index + 1),
            lambda machine: machine.open(),
            lambda machine: machine.apply_next(SetGeneration(20, 8, 9)),
        ):
            machine = full()
            change(machine)
            digests.add(machine.digest())
        for name in ("revision", "generation", "log_time_ms"):
            machine = full()
            setattr(machine._state, name, getattr(machine._state, name) + 1)
            digests.add(machine.digest())
        for name in ("lowest_unanswered", "idle_ms", "expires_at_ms"):
            machine = full()
            session = machine._state.sessions._sessions[2]
            setattr(session, name, getattr(session, name) - 1)
            digests.add(machine.digest())
        machine = full()
        del machine._state.sessions._sessions[2].answers[9]
        digests.add(machine.digest())
        self.assertEqual(len(digests), 13)

    def test_digest_depends_on_the_data_only(self) -> None:
        """The digest does not depend on how the data came about."""
        one, two = new(), new()
        one.write_once(Put(b"b", b"1"), Put(b"a", b"2"))
        two.write_once(Put(b"x", b"1"), Put(b"a", b"2"))
        two._state.remove(b"x")
        two._state.put(b"b", one._state.find(b"b"))  # type: ignore[arg-type]
        self.assertEqual(one.digest(), two.digest())
        self.assertEqual(one.digest(), one.digest())
