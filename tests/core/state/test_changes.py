"""The history of a partition's changes. `test_model` checks it for any entries in any order."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.changes import (
    CHANGE_BYTES,
    DELETED,
    EXAMINED_MAX,
    EXPIRED,
    PUT,
    READ_BYTES_MAX,
    REMOVALS_MIN,
    VALUE_BYTES_MAX,
    ChangeHistory,
    ChangeReader,
    NodeHistory,
)
from kvtwist.core.state.commands import Expire, SinglePut
from kvtwist.core.state.operations import Delete, Put
from tests.core.state.machines import GENERATION, new


def begun(node: NodeHistory, partition: int, revision: int = 0) -> ChangeHistory:
    history = node.begin(partition, revision)
    assert history is not None
    return history


class ChangeHistoryTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.node = NodeHistory(1 << 26)
        self.history = begun(self.node, 3)

    def put(self, key: bytes, value: bytes = b"1") -> None:
        self.history.note(self.history.revision + 1, PUT, key, value)

    def test_kinds(self) -> None:
        """The history says how each key has changed. Changes within a batch are there, too."""
        machine = new(100)
        machine.history = begun(self.node, 1, 100)
        machine.apply_command(1, SinglePut(0, GENERATION, 0, 0, 0, b"a", b"1", 5))
        machine.write_once(Put(b"b", b"2"), Put(b"a", b"3", 5), Delete(b"b"))
        machine.advance_to(10)
        self.assertEqual(machine.history.revision, 104)
        machine.apply_next(Expire(10, 10, 9))
        self.assertEqual(
            machine.history.after(100, 9),
            [
                (101, PUT, b"a", b"1"),
                (102, PUT, b"b", b"2"),
                (103, PUT, b"a", b"3"),
                (104, DELETED, b"b", b""),
                (105, EXPIRED, b"a", b""),
            ],
        )

    def test_long_value(self) -> None:
        """A long value is left out."""
        self.put(b"a", b"x" * VALUE_BYTES_MAX)
        self.put(b"a", b"x" * (VALUE_BYTES_MAX + 1))
        first, second = self.history.after(0, 9)
        self.assertEqual((len(first[3] or b""), second[3]), (VALUE_BYTES_MAX, None))

    def test_reader(self) -> None:
        """A reader is limited, and says how far it has come. Several readers find all changes of
        the keys with the prefix."""
        for number in range(2 * EXAMINED_MAX + 7):
            self.put(b"rare" if number % EXAMINED_MAX == 5 else b"other")
        revision, found, readers = 0, 0, 0
        while revision < self.history.revision:
            reader = ChangeReader(b"ra")
            revision = reader.read(self.history, revision)
            found, readers = found + len(reader.changes), readers + 1
        self.assertEqual((found, readers, reader.is_full), (3, 3, False))
        for _ in range(100):
            self.put(b"large", b"x" * VALUE_BYTES_MAX)
        reader = ChangeReader(b"")
        reached = reader.read(self.history, revision)
        self.assertTrue(reader.is_full)
        size_bytes = sum(len(value or b"") for *_, value in reader.changes)
        self.assertTrue(0 <= size_bytes - READ_BYTES_MAX < VALUE_BYTES_MAX, size_bytes)
        self.assertEqual(reached, reader.changes[-1][0])
        self.assertEqual(reader.read(begun(self.node, 4, 9), 9), 9)

    def test_snapshot(self) -> None:
        """After a snapshot the history begins again."""
        self.put(b"a")
        self.history.restart(40)
        self.assertEqual((self.history.forgotten, self.history.revision), (40, 40))
        self.assertEqual(self.node.size_bytes, 0)
        self.put(b"b")
        self.assertEqual(self.history.after(40, 9), [(41, PUT, b"b", b"1")])


class NodeHistoryTests(SynchronousTestCase):
    def test_limit(self) -> None:
        """All histories together keep to the limit. Each forgets its oldest changes first."""
        random = Random(1)
        bytes_max = 100 * CHANGE_BYTES
        node = NodeHistory(bytes_max)
        histories = [begun(node, number) for number in range(3)]
        for _ in range(2000):
            history = random.choice(histories)
            history.note(history.revision + 1, PUT, b"k", random.randbytes(random.choice((0, 999))))
            self.assertLessEqual(node.size_bytes, bytes_max)
        self.assertGreater(node.size_bytes, bytes_max // 2)
        for history in histories:
            kept = history.after(history.forgotten, 1000)
            expected = range(history.forgotten + 1, history.revision + 1)
            self.assertEqual([revision for revision, *_ in kept], [*expected])
        for number in range(3):
            node.end(number)
        self.assertEqual(node.size_bytes, 0)

    def test_oldest_first(self) -> None:
        """Whatever the partitions' rates are, the changes since the checkpoint before the latest
        one are all there."""
        random, node = Random(2), NodeHistory(4000 * CHANGE_BYTES)
        histories = [begun(node, number) for number in range(8)]
        checkpoints = [[0] * 8] * 2
        node.on_checkpoint = lambda: checkpoints.append([each.checkpoint for each in histories])
        for number in range(12_000):
            weights = [4**at for at in range(8)][:: 1 if number < 6000 else -1]
            (history,) = random.choices(histories, weights)
            history.note(history.revision + 1, PUT, b"k", bytes(random.choice((0, 400))))
            for each, revision in zip(histories, checkpoints[-2], strict=True):
                self.assertLessEqual(each.forgotten, revision)
        self.assertGreater(len(checkpoints), 20)

    def test_a_quiet_partition_keeps_its_share(self) -> None:
        node = NodeHistory(800 * CHANGE_BYTES)
        quiet, busy = begun(node, 0), begun(node, 1)
        for history, count in ((quiet, 300), (busy, 3000)):
            for revision in range(1, count + 1):
                history.note(revision, PUT, b"", b"")
        self.assertEqual(quiet.revision - quiet.forgotten, 100)

    def test_off(self) -> None:
        """With a limit of 0 nobody may watch, but a small history stays."""
        node = NodeHistory(0)
        history = node.begin(1, 0)
        for revision in range(1, 1001):
            history.note(revision, PUT, b"a", bytes(2000))
        self.assertFalse(node.is_watchable)
        self.assertTrue(900 << 10 < node.size_bytes <= 1 << 20, node.size_bytes)
        self.assertEqual(history.after(999, 9), [(1000, PUT, b"a", bytes(2000))])

    def test_removals(self) -> None:
        """A removal that is forgotten, or in a snapshot, may have been that of any key."""
        history, last = NodeHistory(1).begin(1, 7), 8 + 2 * REMOVALS_MIN
        self.assertEqual(history.removed_by(b"never"), 7)
        for revision in range(8, last + 1):
            history.note(revision, DELETED, b"%d" % revision, b"")
        self.assertEqual(
            [history.removed_by(b"%d" % revision) for revision in range(8, last + 1)],
            [max(revision, 7 + REMOVALS_MIN) for revision in range(8, last + 1)],
        )
        history.restart(9000)
        self.assertEqual(history.removed_by(b"%d" % last), 9000)
