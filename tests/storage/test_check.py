"""The check of a stopped node's directory: it reports all problems, and no false ones."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import LOOPBACK, Address
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.core.raft import Configuration, Entry, EntryKind, HardState, Ready, SnapshotMetadata
from kvtwist.core.state.commands import Command, OpenSession, Write, encode
from kvtwist.core.state.operations import Put
from kvtwist.errors import ConfigurationError, StoreDamaged, StoreFailed, StoreLocked
from kvtwist.storage import logs
from kvtwist.storage.checksums import encode_frame
from kvtwist.storage.directory import NODE_MARK, DataDirectory
from kvtwist.storage.engine import Batch, Engine
from kvtwist.storage.layout import (
    ANSWER,
    BASE,
    DUE,
    HARD,
    MAP,
    NODE,
    RECORD,
    SESSION,
    STATE,
    STORE,
    VERSIONED_KINDS,
    data_range,
    entry_key,
    group_key,
)
from kvtwist.storage.offline.check import PROBLEMS_MAX, check, check_view
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.states import new_state
from kvtwist.storage.watermarks import Watermark
from kvtwist.testing.memory_engine import MemoryEngine
from tests.storage.test_rocks import Directories

COMMANDS: list[Command] = [
    OpenSession(0, 1, 1000),
    *(Write(0, 1, 1, seq, 1, (Put(b"%04d" % seq, b"v" * 100, seq % 2),)) for seq in range(1, 60)),
]
LAST = len(COMMANDS) + 2
GROUPS = (1, 5)
END = b"\xff"


def fill(engine: Engine) -> None:
    """Write two groups with data of each kind. Entry 1 is compacted, and the last one is not
    applied."""
    for group in GROUPS:
        batch = Batch()
        logs.save_base(batch, group, SnapshotMetadata(1, 1, Configuration((1, 2))))
        entries = [
            Entry(index, 2, EntryKind.DATA, encode(command))
            for index, command in enumerate(COMMANDS, start=1)
        ]
        configuration = Configuration((1, 2), (3,)).encode()
        entries += [
            Entry(LAST - 1, 3, EntryKind.CONFIGURATION, configuration),
            Entry(LAST, 3, EntryKind.NOOP, b""),
        ]
        logs.save(batch, group, Ready(1, HardState(4, 1, LAST), None, tuple(entries[1:])), 0)
        state = new_state(group, engine, engine.get_cached, 1, 0)
        for index, command in enumerate(COMMANDS, start=1):
            state.records.missing(state.machine.needed_keys(command))
            state.machine.apply_command(index, command)
            state.note(index, command)
        batch.extend(state.take_batch()[0])
        engine.commit(batch, sync=True)


class ViewTests(SynchronousTestCase):
    """The check of the database."""

    def setUp(self) -> None:
        self.engine = MemoryEngine()
        fill(self.engine)

    def put(self, key: bytes, frame: bytes) -> None:
        batch = Batch()
        batch.put(key, frame)
        self.engine.commit(batch, sync=True)

    def delete(self, key: bytes) -> None:
        batch = Batch()
        batch.delete(key)
        self.engine.commit(batch, sync=True)

    def key_of(self, kind: bytes, group: int = 5) -> bytes:
        if kind in (HARD, BASE, STATE):
            return group_key(kind, group)
        if kind in VERSIONED_KINDS:
            return next(self.engine.scan(*data_range(kind, group, 1)))[0]
        return entry_key(group, 30)

    def problem(self) -> tuple[str, int | None, str]:
        """Return the only problem."""
        report = check_view(self.engine)
        self.assertEqual(report.problem_count, 1, report.problems)
        (problem,) = report.problems
        return problem.kind, problem.group, problem.what

    def test_a_sound_store(self) -> None:
        """A sound store has no problems, and the report counts its data."""
        report = check_view(self.engine)
        self.assertEqual(report.problems, [])
        self.assertEqual(report.keys, sum(1 for _ in self.engine.scan(b"", END)))
        self.assertEqual(set(report.groups), set(GROUPS))
        group = report.groups[5]
        self.assertEqual((group.base, group.last), ((1, 1), (LAST, 3)))
        self.assertEqual(group.entries, LAST - 1)
        self.assertEqual((group.current.records, group.current.answers), (59, 59))
        self.assertEqual(group.current.data_bytes, 59 * 104)

    def test_a_changed_bit_of_each_kind(self) -> None:
        """S3: a changed bit is reported once, with the kind and the group of its key."""
        for kind, name in {
            HARD: "hard state", BASE: "base of the log", b"l": "entry", STATE: "state",
            SESSION: "session", ANSWER: "answer", RECORD: "record", DUE: "expiry",
        }.items():  # fmt: skip
            self.setUp()
            key = self.key_of(kind)
            frame = self.engine.get(key)
            assert frame is not None
            self.put(key, frame[:-1] + bytes((frame[-1] ^ 4,)))
            found, group, what = self.problem()
            self.assertEqual((found, group), (name, 5))
            self.assertIn("wrong checksum", what)

    def test_wrong_content_with_a_good_checksum(self) -> None:
        """A value with a good checksum but wrong content is reported."""
        for kind in (HARD, BASE, b"l", STATE, SESSION, ANSWER, RECORD, DUE):
            self.setUp()
            key = self.key_of(kind)
            self.put(key, encode_frame(key, b"\xee" * 70))
            self.assertEqual(self.problem()[1], 5, kind)

    def test_commands_are_read(self) -> None:
        """A log entry that cannot be decoded is reported."""
        key = entry_key(5, 30)
        entry = logs.read_entry(key, self.engine.get(key) or b"")
        batch = Batch()
        logs.save(batch, 5, Ready(entries=(Entry(30, 2, EntryKind.DATA, entry.data[:-1]),)), 0)
        self.engine.commit(batch, sync=True)
        self.assertEqual(self.problem()[:2], ("entry", 5))

    def test_a_gap_in_the_log(self) -> None:
        """A missing log entry is reported."""
        self.delete(entry_key(5, 30))
        self.assertEqual(self.problem(), ("entry", 5, "entry 31 follows 29"))

    def test_terms_go_up(self) -> None:
        """A log entry with a lower term than the one before it is reported."""
        batch = Batch()
        logs.save(batch, 5, Ready(entries=(Entry(LAST, 1, EntryKind.NOOP, b""),)), 0)
        self.engine.commit(batch, sync=True)
        self.assertIn("of term 1 follows term 3", self.problem()[2])

    def test_a_log_that_ends_before_the_state(self) -> None:
        """A state that is ahead of its log is reported."""
        batch = Batch()
        batch.delete_range(entry_key(5, LAST - 3), entry_key(5, LAST + 1))
        logs.save(batch, 5, Ready(hard_state=HardState(4, 1, 9)), 0)
        self.engine.commit(batch, sync=True)
        self.assertIn("its state is at 60, but its log from 1 to", self.problem()[2])

    def test_a_log_that_ends_before_what_was_committed(self) -> None:
        """A log that ends before its commit index is reported."""
        batch = Batch()
        logs.save(batch, 5, Ready(hard_state=HardState(4, 1, LAST + 1)), 0)
        self.engine.commit(batch, sync=True)
        self.assertIn(f"committed up to {LAST + 1}, but the log ends at {LAST}", self.problem()[2])

    def test_configurations_are_read(self) -> None:
        """A configuration that cannot be decoded is reported."""
        batch = Batch()
        logs.save(batch, 5, Ready(entries=(Entry(LAST, 3, EntryKind.CONFIGURATION, b"?"),)), 0)
        self.engine.commit(batch, sync=True)
        self.assertEqual(self.problem()[:2], ("entry", 5))

    def test_a_replaced_record(self) -> None:
        """A record that was replaced by another sound one is reported."""
        key = self.key_of(RECORD)
        payload = (self.engine.get(key) or b"")[9:]
        self.put(key, encode_frame(key, payload[:-1]))
        self.assertEqual(self.problem()[2], "its records have 6135 bytes, not 6136")

    def test_parts_that_are_missing(self) -> None:
        """Each missing part is reported, although all other parts are sound."""
        for kind, what in {
            BASE: "has no base", HARD: "its term is 0", SESSION: "sessions that do not exist",
            RECORD: "58 records, not 59", STATE: "its state is at 0",
            DUE: "the expiry index",
        }.items():  # fmt: skip
            self.setUp()
            self.delete(self.key_of(kind))
            problems = check_view(self.engine).problems
            self.assertTrue(any(what in each.what for each in problems), problems)
            self.assertEqual({each.group for each in problems}, {5})

    def test_a_session_of_the_future(self) -> None:
        """A session with an id that was not used yet is reported."""
        key = data_range(SESSION, 5, 1)[0] + (999).to_bytes(8, "big")
        self.put(key, encode_frame(key, b"\1" + bytes(24)))
        self.assertIn("not opened yet: [999]", self.problem()[2])

    def test_a_record_of_the_future(self) -> None:
        """A record with a higher version than the state's last change is reported."""
        key = self.key_of(STATE)
        header = bytearray((self.engine.get(key) or b"")[9:])
        header[17:25] = (3).to_bytes(8, "big")
        self.put(key, encode_frame(key, bytes(header)))
        self.assertIn("version 59, but the last change was 3", self.problem()[2])

    def test_unknown_kinds(self) -> None:
        """Unknown keys are reported."""
        for key in (b"q" + bytes(8), b"", b"h", b"l" + bytes(9), b"FF"):
            self.setUp()
            self.put(key, encode_frame(key, b""))
            self.assertIn("is unknown", self.problem()[2])

    def test_remains_of_a_snapshot(self) -> None:
        """The remains of an interrupted snapshot are no problem, because the next start deletes
        them."""
        for kind in (RECORD, DUE):
            batch = Batch()
            for key, frame in self.engine.scan(*data_range(kind, 5, 1)):
                other = key[:16] + b"\2" + key[17:]
                batch.put(other, encode_frame(other, frame[9:]))
            self.engine.commit(batch, sync=True)
        report = check_view(self.engine)
        self.assertEqual(report.problems, [])
        self.assertEqual(sorted(report.groups[5].data), [1, 2])

    def test_thousands_of_problems(self) -> None:
        """All problems are counted, and the first ones are listed."""
        for key, frame in list(self.engine.scan(*data_range(RECORD, 5, 1))):
            self.put(key, frame[:-1])
        report = check_view(self.engine)
        self.assertEqual((len(report.problems), report.problem_count), (PROBLEMS_MAX, 59))

    def test_where_the_disk_has_a_hole(self) -> None:
        """Where RocksDB cannot continue, the check reports it and reads the remaining data."""
        whole = check_view(self.engine).keys
        holes = [self.key_of(RECORD, 1), self.key_of(ANSWER, 5), entry_key(5, 40)]
        self.put(group_key(HARD, 5), b"bad")
        report = check_view(Holed(self.engine, holes))
        found = [(each.kind, each.group) for each in report.problems]
        self.assertEqual(
            found,
            [
                # the last key that it could read, and the key where it continued
                ("answer", 1),
                ("answer", 5),
                ("base of the log", 5),
                ("record", None),
                ("record", 1),
                ("hard state", 5),
                ("entry", 5),
            ],
        )
        self.assertFalse(report.is_complete)
        self.assertGreater(report.keys, whole // 3)

    def test_where_nothing_can_be_read(self) -> None:
        """If nothing can be read, the check still ends."""
        first = next(self.engine.scan(b"", END))[0]
        report = check_view(Holed(self.engine, [first, b"l", b"x"]))
        self.assertFalse(report.is_complete)


class Holed(MemoryEngine):
    """Any scan of this view fails at certain keys."""

    def __init__(self, other: MemoryEngine, holes: list[bytes]) -> None:
        super().__init__()
        self._content = other._content
        self._holes = holes

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        for pair in super().scan(start, end, reverse):
            if any(hole in (pair[0], pair[0][:1]) for hole in self._holes):
                raise StoreDamaged("the store is damaged: Corruption: block checksum mismatch")
            yield pair


class DirectoryTests(Directories):
    """The check of a whole directory."""

    def setUp(self) -> None:
        super().setUp()
        self.path = self.new_directory()
        directory = self.started()
        members = (Member("a", "1" * 32, Address(LOOPBACK, 1)),)
        bootstrap = BootstrapRecord(members, ClusterSettings(partitions=4, durable=True))
        directory.save_first_map(bootstrap.topology())
        fill(directory.engine)
        directory.watermarks.raise_to({group: Watermark(1, 4, 1, LAST) for group in GROUPS})
        directory.close()

    def started(self) -> DataDirectory:
        return DataDirectory(self.path, RocksEngine, "a", "1" * 32)

    def change(self, change: Callable[[Batch], None]) -> None:
        engine = RocksEngine(self.path)
        batch = Batch()
        change(batch)
        engine.commit(batch, sync=True)
        engine.close()

    def problems(self) -> list[tuple[str, int | None]]:
        return [(each.kind, each.group) for each in check(self.path).problems]

    def test_a_sound_store(self) -> None:
        """A sound directory has no problems, and the check does not change it."""
        before = self.files()
        report = check(self.path)
        self.assertEqual((report.problems, report.is_complete), ([], True))
        self.assertGreater(report.keys, 400)
        self.assertEqual(self.files(), before)
        self.started().close()

    def files(self) -> dict[str, bytes]:
        return {
            path.name: path.read_bytes()
            for path in self.path.iterdir()
            if path.name not in ("lock", "LOG") and not path.name.startswith("LOG.old")
        }

    def test_a_running_node(self) -> None:
        """The directory of a running node is refused."""
        directory = self.started()
        self.addCleanup(directory.close)
        self.assertRaises(StoreLocked, check, self.path)

    def test_no_store(self) -> None:
        """A wrong path is refused, and not created."""
        self.assertRaises(StoreFailed, check, self.top / "nothing")
        self.assertFalse((self.top / "nothing").exists())

    def test_after_a_kill(self) -> None:
        """After a kill, the check also reads data that is only in RocksDB's log."""
        directory = self.started()
        batch = Batch()
        key = group_key(HARD, 5)
        batch.put(key, encode_frame(key, b"bad"))
        directory.engine.commit(batch, sync=True)
        copy = self.new_directory()
        copy.mkdir()
        for path in self.path.iterdir():
            (copy / path.name).write_bytes(path.read_bytes())
        directory.close()
        self.path = copy
        self.assertIn(("hard state", 5), self.problems())

    def test_damaged_files(self) -> None:
        """Damage that RocksDB finds is reported, also if the database does not open."""
        (table,) = self.path.glob("*.sst")
        data = bytearray(table.read_bytes())
        data[len(data) // 4] ^= 0x10
        table.write_bytes(data)
        report = check(self.path)
        self.assertFalse(report.is_complete)
        self.assertGreater(report.problem_count, 0)
        self.assertGreater(report.keys, 50)
        os.truncate(table, 100)
        report = check(self.path)
        self.assertEqual([each.kind for each in report.problems], ["store"])

    def test_watermarks(self) -> None:
        """S7: each group that is behind its watermark is reported, and so is a missing file of
        watermarks."""
        directory = self.started()
        directory.watermarks.raise_to({4: Watermark(1, 1), 5: Watermark(1, 4, 1, LAST + 1)})
        directory.close()
        self.assertEqual(self.problems(), [("marks", 4), ("marks", 5)])
        (self.path / "marks").write_bytes(b"what is this")
        self.assertEqual(self.problems(), [("marks", None)])
        (self.path / "marks").unlink()
        self.assertEqual(self.problems(), [("marks", None)])

    def test_an_old_copy(self) -> None:
        """An old copy of a directory, whose node was started since, is reported."""
        directory = self.started()
        directory.watermarks.raise_to({NODE_MARK: Watermark(term=7, committed=1)})
        directory.close()
        self.assertEqual(self.problems(), [("marks", None)])

    def test_the_node_itself(self) -> None:
        """A damaged record of the node itself is reported."""
        self.change(lambda batch: batch.put(NODE, b"bad"))
        self.assertEqual(self.problems(), [("node", None)])

    def test_the_map(self) -> None:
        """A damaged map of the cluster is reported, and so is one that cannot be read."""
        self.change(lambda batch: batch.put(MAP, b"bad"))
        self.assertEqual(self.problems(), [("map", None)])
        self.change(lambda batch: batch.put(MAP, encode_frame(MAP, bytes(8) + b"{}")))
        self.assertEqual(self.problems(), [("map", None)])

    def test_the_format(self) -> None:
        """A damaged format is a problem. A later format is refused."""
        self.change(lambda batch: batch.put(STORE, b"bad"))
        self.assertEqual(self.problems(), [("format", None)])
        later = encode_frame(STORE, b'{"format": 9}')
        self.change(lambda batch: batch.put(STORE, later))
        error = self.assertRaises(ConfigurationError, check, self.path)
        self.assertIn("use a later kvtwist", str(error))

    def test_a_former_format(self) -> None:
        """A node refuses a directory of an earlier format, and says what to do."""
        former = encode_frame(STORE, b'{"format": 3}')
        self.change(lambda batch: batch.put(STORE, former))
        for use in (lambda: check(self.path), self.started):
            error = self.assertRaises(ConfigurationError, use)
            self.assertIn("an earlier kvtwist wrote it", str(error))
