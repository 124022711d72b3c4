"""Verifies a node's data directory: it finds damaged data, and parts that do not fit together.

The node must not be running. `check` changes nothing in the directory, except for RocksDB's own log
files. It does this:

1. Read every key, verify its checksum, and decode its value.
2. Compare the parts of each group. The log must have no gaps. The state must have as many records
   as its header says. Log and state must overlap. No watermark may be ahead of them.
   Partitions that share a log must all be there, at the same entry.

`check` reads a damaged database as far as possible. Where RocksDB cannot continue, it reports the
damage and skips the group's remaining keys of that kind.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from hashlib import blake2b
from pathlib import Path
from typing import TypeAlias

from kvtwist.core.cluster import sync_history
from kvtwist.core.cluster.groups import SHARED, partition_of_group
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Configuration, EntryKind, HardState
from kvtwist.core.state.entries import command_in, route
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.records import NEVER
from kvtwist.core.state.transactions import Transactions
from kvtwist.errors import ConfigurationError, StorageError, StoreDamaged
from kvtwist.storage import layout, logs, states
from kvtwist.storage.answers import read_answers
from kvtwist.storage.checksums import decode_frame
from kvtwist.storage.directory import (
    NodeRecord,
    check_format,
    check_node_mark,
    read_map,
    read_node,
)
from kvtwist.storage.engine import EngineView
from kvtwist.storage.layout import DATA_PREFIX_BYTES, data_version_of, group_of
from kvtwist.storage.records import read_record
from kvtwist.storage.revocations import RevocationFile
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.watermarks import Watermark, groups_behind, read_watermarks

PROBLEMS_MAX = 20
"""The report lists this many problems. It counts all of them."""
WATCH_KEYS = 4096
"""The number of keys between two progress reports."""

_TIME_BYTES = 9
_NAMES = {
    layout.STORE: "format",
    layout.NODE: "node",
    layout.MAP: "map",
    layout.HARD: "hard state",
    layout.BASE: "base of the log",
    layout.ENTRY: "entry",
    layout.STATE: "state",
    layout.SESSION: "session",
    layout.ANSWER: "answer",
    layout.RECORD: "record",
    layout.DUE: "expiry",
    layout.TRANSACTION: "transaction",
    layout.SYNC_HISTORY[:1]: "lineage",
}


@dataclass(frozen=True, slots=True)
class Problem:
    """Something that is damaged, or does not fit the other data.

    :ivar kind: the kind of the key, or the part of the directory, in words.
    :ivar group: the Raft group; ``None`` if the problem belongs to none.
    """

    kind: str
    group: int | None
    what: str


@dataclass(slots=True)
class Data:
    """What the check found in one data version of a group.

    :ivar answered: the sessions that have answers.
    :ivar expiring: a sum of hashes over all records that expire. ``due`` is the same sum over the
        keys of the expiry index. They are equal if index and records match. This needs no list in
        memory.
    :ivar items: the number of keys that *transactions* was read from.
    """

    records: int = 0
    data_bytes: int = 0
    version_max: int = 0
    sessions: set[int] = field(default_factory=set)
    answers: int = 0
    answered: set[int] = field(default_factory=set)
    expiring: int = 0
    due: int = 0
    transactions: Transactions = field(default_factory=Transactions)
    items: int = 0


@dataclass(slots=True)
class CheckedGroup:
    """What the check found of a group.

    :ivar base: index and term of the last compacted entry.
    :ivar entries: the number of entries after it.
    :ivar data: by data version. If there is more than one, a snapshot was interrupted; the next
        start deletes its data.
    """

    base: tuple[int, int] | None = None
    hard_state: HardState = field(default_factory=HardState)
    entries: int = 0
    last: tuple[int, int] | None = None
    header: states.Header | None = None
    data: dict[int, Data] = field(default_factory=dict)

    @property
    def current(self) -> Data:
        """The current data."""
        return self.data.get(self.header.data_version, Data()) if self.header else Data()

    @property
    def last_index(self) -> int:
        """The last index of the log."""
        return (self.last or self.base or (0, 0))[0]


@dataclass(slots=True)
class Report:
    """The result of a check.

    :ivar read_bytes: the size of all keys and values, with checksums.
    :ivar problems: the first problems.
    :ivar problem_count: the number of all problems.
    :ivar is_complete: whether everything could be read. If not, the parts were not compared.
    :ivar is_old_copy: whether its node has found that the directory was rolled back.
    """

    keys: int = 0
    read_bytes: int = 0
    groups: dict[int, CheckedGroup] = field(default_factory=dict)
    problems: list[Problem] = field(default_factory=list)
    problem_count: int = 0
    is_complete: bool = True
    is_old_copy: bool = False

    def add(self, kind: str, group: int | None, what: object) -> None:
        self.problem_count += 1
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(Problem(kind, group, str(what)))


Watch: TypeAlias = Callable[[Report], None]
"""Called with the unfinished report while the check runs."""


def check(directory: Path, watch: Watch = lambda _: None) -> Report:
    """Check a node's data directory.

    :raises StoreLocked: a node is running on it.
    :raises ConfigurationError: a later release wrote it.
    :raises StoreFailed: there is no database, or this user cannot open it.
    """
    try:
        engine = RocksEngine(directory, read_only=True)
    except StoreDamaged as error:
        report = Report(is_complete=False)
        report.add("store", None, error)
        return report
    try:
        format_problem = _format_problem(engine, directory)
        with engine.view() as view:
            report = check_view(view, watch)
        if format_problem is not None:
            report.add("format", None, format_problem)
        _check_directory(report, engine, directory)
        _check_revocations(report, directory)
        return report
    finally:
        engine.close()


def check_view(view: EngineView, watch: Watch = lambda _: None) -> Report:
    """Check only the database, without the watermarks."""
    report = Report()
    topology = _map_in(view)
    walk = _Walk(report, topology)
    for key, frame in _pairs(view, report):
        report.keys += 1
        report.read_bytes += len(key) + len(frame)
        walk.visit(key, frame)
        if report.keys % WATCH_KEYS == 0:
            watch(report)
    if report.is_complete:
        ids = topology.stored_ids(SHARED) if topology and SHARED in report.groups else range(0)
        _compare(report, ids[1:], walk.broken)
    return report


def _map_in(view: EngineView) -> Topology | None:
    try:
        return read_map(view)
    except ConfigurationError, StorageError:  # `_check_directory` reports it
        return None


def _compare(report: Report, sharing: range, broken: set[int]) -> None:
    for number in sorted({*report.groups, *sharing} - broken):
        group = report.groups.get(number, CheckedGroup())
        is_guest = number in sharing
        of_log = _guest_problems(group, report.groups[SHARED]) if is_guest else _log_problems(group)
        for what in (*of_log, *_data_problems(group), *_transaction_problems(number, group)):
            report.add("group", number, what)


def _format_problem(view: EngineView, directory: Path) -> StorageError | None:
    try:
        check_format(view, directory)
    except StorageError as error:
        return error
    return None


def _check_revocations(report: Report, directory: Path) -> None:
    try:
        if damage := RevocationFile(directory).damage():
            advice = "start the node, which repairs it, and run kvcli cert revoked"
            report.add("revoked", None, f"{damage}: {advice}")
    except StorageError as error:
        report.add("revoked", None, error)


def _check_directory(report: Report, view: EngineView, directory: Path) -> None:
    try:
        marks = read_watermarks(directory / "marks")
    except FileNotFoundError:
        report.add("marks", None, "the file is missing")
        return
    except (OSError, StorageError) as error:
        report.add("marks", None, error)
        return
    try:
        node = read_node(view, directory) or NodeRecord("", "")
    except StorageError as error:
        report.add("node", None, error)
        return
    try:
        topology = read_map(view)
    except (ConfigurationError, StorageError) as error:
        report.add("map", None, error)
        return
    try:
        check_node_mark(marks, node, topology, directory)
    except StoreDamaged as error:
        report.add("marks", None, error)
    if topology is not None and report.is_complete:
        for number in groups_behind(marks, _stored_marks(report.groups, topology, node.name)):
            _, term, vote, committed = marks[number]
            was = f"term {term}, vote {vote} and committed entry {committed}"
            report.add("marks", number, f"its log is an old copy: the replica had {was}")


def _stored_marks(
    groups: Mapping[int, CheckedGroup], topology: Topology, name: str
) -> dict[int, Watermark]:
    """How far the replicas are that the map gives to member *name*."""
    marks = {}
    for number, row in topology.groups.items():
        replica, group = row.replica_of(name), groups.get(number, CheckedGroup())
        if replica is not None:
            hard_state = group.hard_state
            marks[number] = Watermark(replica, hard_state.term, hard_state.vote, group.last_index)
    return marks


def _pairs(view: EngineView, report: Report) -> Iterator[tuple[bytes, bytes]]:
    """Yield all keys and values that can be read, in order."""
    boundaries = _boundaries(view)
    start, latest = b"", b""
    while True:
        try:
            for key, frame in view.scan(start, layout.END):
                latest = key
                yield key, frame
            return
        except StorageError as error:
            report.is_complete = False
            at = max(start, latest)
            group = _group_in(at)
            report.add(_NAMES.get(at[:1], "key"), group, f"from {at[:40].hex()} on: {error}")
            following = bisect_right(boundaries, at)
            if following == len(boundaries):
                return
            start = boundaries[following]


def _group_in(key: bytes) -> int | None:
    return group_of(key) if len(key) > 8 and key < layout.SYNC_HISTORY else None


def _boundaries(view: EngineView) -> list[bytes]:
    """Return the keys where reading can continue after damage: the first key of each kind, of each
    group."""
    groups: set[int] = set()
    for kind in (layout.HARD, layout.BASE, layout.STATE):
        with suppress(StorageError):  # the scan of all keys reports it
            groups.update(group_of(key) for key, _ in view.scan(*layout.groups_range(kind)))
    keys = [layout.group_key(kind, group) for kind in _NAMES for group in groups]
    return sorted([*_NAMES, *keys])


class _Walk:
    """Checks one key after the other.

    :ivar broken: groups with damaged keys. Their parts cannot be compared.
    """

    def __init__(self, report: Report, topology: Topology | None) -> None:
        self.broken: set[int] = set()
        self._topology = topology
        self._report = report
        self._visit: dict[bytes, tuple[Callable[[int, bytes, bytes], None], range]] = {
            layout.HARD: (self._hard_state, range(9, 10)),
            layout.BASE: (self._base, range(9, 10)),
            layout.ENTRY: (self._entry, range(17, 18)),
            layout.STATE: (self._header, range(9, 10)),
            layout.SESSION: (self._session, range(25, 26)),
            layout.ANSWER: (self._answer, range(33, 34)),
            layout.RECORD: (self._record, range(DATA_PREFIX_BYTES, 1 << 20)),
            layout.DUE: (self._due, range(DATA_PREFIX_BYTES + _TIME_BYTES, 1 << 20)),
            layout.TRANSACTION: (self._item, range(DATA_PREFIX_BYTES + 1, 1 << 20)),
        }

    def visit(self, key: bytes, frame: bytes) -> None:
        kind, group = key[:1], _group_in(key)
        try:
            if key in (layout.STORE, layout.NODE, layout.MAP):
                return  # `_check_directory` reads them
            if key.startswith(layout.SYNC_HISTORY):
                sync_history.decode(decode_frame(key, frame))
                return
            if key == layout.ROLLED_BACK or key.startswith(layout.DIVERGED):
                decode_frame(key, frame)
                self._report.is_old_copy |= key == layout.ROLLED_BACK
                return
            visit, lengths = self._visit.get(kind, (None, range(0)))
            if visit is None or group is None or len(key) not in lengths:
                raise StoreDamaged(f"the key {key[:40].hex()} is unknown")
            visit(group, key, frame)
        except (StorageError, MalformedBytes, UnknownKind, ValueError) as error:
            self._report.add(_NAMES.get(kind, "key"), group, error)
            if group is not None:
                self.broken.add(group)

    def _group(self, number: int) -> CheckedGroup:
        return self._report.groups.setdefault(number, CheckedGroup())

    def _data(self, number: int, key: bytes) -> Data:
        return self._group(number).data.setdefault(data_version_of(key), Data())

    def _hard_state(self, number: int, key: bytes, frame: bytes) -> None:
        self._group(number).hard_state = logs.read_hard_state(key, frame)

    def _base(self, number: int, key: bytes, frame: bytes) -> None:
        base = logs.read_base(key, frame)
        self._group(number).base = base.index, base.term

    def _entry(self, number: int, key: bytes, frame: bytes) -> None:
        group, entry = self._group(number), logs.read_entry(key, frame)
        before, group.last = group.last or group.base, (entry.index, entry.term)
        group.entries += 1
        if entry.kind is EntryKind.DATA and self._topology is not None:
            route(entry.data, len(self._topology.stored_ids(number)))
        elif entry.kind is EntryKind.DATA:
            command_in(entry.data)
        elif entry.kind is EntryKind.CONFIGURATION:
            Configuration.decode(entry.data)
        if before is None or number in self.broken:
            return  # an earlier key is missing or damaged, and that is reported already
        if entry.index != before[0] + 1:
            raise StoreDamaged(f"entry {entry.index} follows {before[0]}")
        if entry.term < before[1]:
            raise StoreDamaged(f"entry {entry.index} of term {entry.term} follows term {before[1]}")

    def _header(self, number: int, key: bytes, frame: bytes) -> None:
        self._group(number).header = states.read_header(key, frame)

    def _session(self, number: int, key: bytes, frame: bytes) -> None:
        data = self._data(number, key)
        data.sessions.add(states.read_session(key, frame).id)

    def _answer(self, number: int, key: bytes, frame: bytes) -> None:
        data = self._data(number, key)
        session, answers = read_answers(key, frame)
        data.answers += len(answers)
        data.answered.add(session)

    def _record(self, number: int, key: bytes, frame: bytes) -> None:
        data = self._data(number, key)
        value, version, expires_at_ms = read_record(key, frame)
        own = key[DATA_PREFIX_BYTES:]
        data.records += 1
        data.data_bytes += len(own) + len(value)
        data.version_max = max(data.version_max, version)
        if expires_at_ms != NEVER:
            data.expiring += _hash(expires_at_ms.to_bytes(_TIME_BYTES, "big") + own)

    def _due(self, number: int, key: bytes, frame: bytes) -> None:
        data = self._data(number, key)
        if decode_frame(key, frame):
            raise StoreDamaged("this value should be empty")
        data.due += _hash(key[DATA_PREFIX_BYTES:])

    def _item(self, number: int, key: bytes, frame: bytes) -> None:
        data = self._data(number, key)
        data.transactions.add(key[DATA_PREFIX_BYTES:], decode_frame(key, frame))
        data.items += 1


def _hash(due_key: bytes) -> int:
    return int.from_bytes(blake2b(due_key, digest_size=16).digest(), "big")


def _log_problems(group: CheckedGroup) -> Iterator[str]:
    if group.base is None:
        yield "its log has no base"
        return
    if group.last is not None and group.hard_state.term < group.last[1]:
        yield f"its term is {group.hard_state.term}, but its last entry has term {group.last[1]}"
    if group.hard_state.commit > group.last_index:
        yield f"committed up to {group.hard_state.commit}, but the log ends at {group.last_index}"
    applied = group.header.applied_index if group.header else 0
    if not group.base[0] <= applied <= group.last_index:
        yield f"its state is at {applied}, but its log from {group.base[0]} to {group.last_index}"


def _guest_problems(group: CheckedGroup, first: CheckedGroup) -> Iterator[str]:
    if group.base is not None or group.entries:
        yield "it has a log of its own, although the partitions share one"
    if group.header is None:
        yield "its state is missing"
    elif first.header is not None and group.header.applied_index != first.header.applied_index:
        own, others = group.header.applied_index, first.header.applied_index
        yield f"its state is at {own}, but that of the first partition in its log at {others}"


def _data_problems(group: CheckedGroup) -> Iterator[str]:
    header, data = group.header, group.current
    if header is None:
        return
    if data.records != header.key_count:
        yield f"it has {data.records} records, not {header.key_count}"
    if data.data_bytes != header.data_bytes:
        yield f"its records have {data.data_bytes} bytes, not {header.data_bytes}"
    if data.version_max > header.revision:
        yield f"a record has version {data.version_max}, but the last change was {header.revision}"
    if data.expiring != data.due:
        yield "the expiry index does not match the records that expire"
    if unknown := data.answered - data.sessions:
        yield f"it has answers of sessions that do not exist: {sorted(unknown)[:5]}"
    if early := [id for id in data.sessions if id > header.applied_index]:
        yield f"it has sessions that were not opened yet: {sorted(early)[:5]}"


def _transaction_problems(number: int, group: CheckedGroup) -> Iterator[str]:
    header, data = group.header, group.current
    if header is None:
        return
    found = data.transactions
    if not header.has_transactions:
        if data.items:
            yield "it has transactions, but its state says that it never had one"
        return
    if data.items == len(found.intents) + len(found.coordinated) or not found.latest:
        yield "the index of its latest transaction is missing"
    elif found.latest > header.applied_index:
        yield f"its latest intent is at {found.latest}, but its state at {header.applied_index}"
    if late := [each.vote for each in found.intents.values() if each.vote > found.latest]:
        yield f"it has intents after its latest transaction, {found.latest}: {late[:5]}"
    undecided = {index for index, each in found.coordinated.items() if not each.votes}
    own = {index for home, index in found.intents if home == partition_of_group(number)}
    if unmatched := undecided ^ own:
        yield f"its undecided transactions do not match its intents: {sorted(unmatched)[:5]}"
