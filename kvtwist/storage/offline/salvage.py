"""Makes a backup from the disks that are left, when a majority of them is lost for good.

**Which replica.** For each partition, `rank` compares the logs that are left, as voters do in an
election. The winner has every committed entry that any of these logs has (the Raft paper, 5.4.1).
If its data is damaged, the next best replica is used (S3).

**Layouts.** Each disk is read by its own map. One that has sealed its states, and has missed the
switch, stands for its layout successor. A shared log is applied to all partitions together, and all
come from the same disk if one is sound and complete.

**Which entries.** All entries of the log are applied, also those that may not be committed: a new
leader would commit them, too. An acknowledged write can only be missing if no majority of the
voters is left.

**Rollbacks.** A directory that is known to be an old copy does not count for that majority.
Directories that have diverged are not combined: their terms and indexes cannot be compared.

**Transactions.** A first pass collects the decisions of all partitions. The second one ends the
intents by them (`kvtwist.storage.offline.decisions`).

**Policy.** The settings are those of the latest map, and the revocations those that any disk knows.

The directories are only read. Changes of the state stay in memory, and the records are copied as in
an ordinary backup, one after the other.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import combinations
from pathlib import Path
from typing import BinaryIO, NamedTuple, TypeAlias

from kvtwist import __version__
from kvtwist.core.cluster.groups import FIRST_GENERATION, META, group_of
from kvtwist.core.cluster.meta import decode
from kvtwist.core.cluster.policy import Policy
from kvtwist.core.cluster.sync_history import SyncHistory, contradicts, is_behind
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Configuration, Entry, EntryKind
from kvtwist.core.raft.log import Log
from kvtwist.core.raft_terms import majority
from kvtwist.core.state.commands import encode
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.logtime import ADVANCE_MS
from kvtwist.core.state.partition_state import PartitionState, StateView
from kvtwist.core.state.records import StateRecord
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.errors import ConfigurationError, StorageError, StoreDamaged, Unavailable
from kvtwist.storage import logs
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.storage.directory import (
    check_format,
    read_map,
    read_node,
    read_rolled_back,
    read_sync_histories,
    watermark_of,
)
from kvtwist.storage.engine import Engine
from kvtwist.storage.new_file import new_file
from kvtwist.storage.offline.decisions import Decisions, settle
from kvtwist.storage.offline.replay import catch_up, last_states
from kvtwist.storage.revocations import RevocationFile
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.snapshots import backup_of
from kvtwist.storage.states import StoredState, load_header
from kvtwist.storage.watermarks import Watermark, groups_behind, read_watermarks

_DAMAGE = (StorageError, MalformedBytes, UnknownKind, ValueError)

Warn: TypeAlias = Callable[[str], None]
"""Called with a sentence about each replica that is damaged, or is used although it is old."""
Watch: TypeAlias = Callable[[int, int], None]
"""Called with the number of finished partitions, and the number of bytes so far."""


# -- the choice -----------------------------------------------------------------------------------


class Survivor(NamedTuple):
    """A replica whose log is left.

    :ivar disk: the place of its disk in the list of disks.
    :ivar last: term and index of its last entry.
    :ivar configuration: the latest one in its log.
    :ivar is_old: whether the disk may have lost entries or votes (S7).
    :ivar era: the generation with which its layout began. Logs of different ones do not compare.
    """

    disk: int
    id: int
    last: tuple[int, int]
    configuration: Configuration
    is_old: bool = False
    era: int = 0


_Ranked: TypeAlias = list[tuple[Survivor, bool]]


def rank(survivors: Sequence[Survivor], wanted: Collection[int]) -> _Ranked:
    """Return the replicas of a partition that can be used, the best one first. For each, say
    whether it certainly has every committed entry if those before it cannot be used.

    A learner counts if it has data: with the newest log, it has every committed entry of the
    others. But only voters show what a majority had. Replicas that have ended come last:
    their data can be very old.

    :param wanted: the replicas in the latest map. All others have ended.
    """
    if not survivors:
        return []
    newest = max(survivors, key=lambda each: (each.era, each.last)).configuration
    voters, ids = newest.voters, {*newest.replicas}.intersection(wanted)
    with_data = [each for each in survivors if each.last > (0, 0)]
    with_data.sort(key=lambda each: (each.era, each.last), reverse=True)
    usable = [each for each in with_data if each.id in ids]
    ranked = []
    for at, each in enumerate(usable):
        sound = {other.id for other in usable[at:] if other.id in voters and not other.is_old}
        ranked.append((each, len(sound) >= majority(len(voters))))
    return ranked + [(each, False) for each in with_data if each.id not in ids]


# -- the disks ------------------------------------------------------------------------------------


class Disk(NamedTuple):
    """A data directory that is left.

    :ivar name: of its node.
    :ivar topology: its map of the cluster.
    :ivar marks: its watermarks; ``None`` if they cannot be read.
    :ivar sync_histories: of itself and of other directories, by identity.
    :ivar is_rolled_back: whether its node has found that it is an old copy.
    :ivar revoked: its file of revocations.
    :ivar written_ms: the time of its last write; 0 if unknown.
    """

    path: Path
    engine: Engine
    name: str
    topology: Topology
    marks: Mapping[int, Watermark] | None
    identity: str
    sync_histories: Mapping[str, SyncHistory]
    is_rolled_back: bool
    revoked: frozenset[str] = frozenset()
    written_ms: int = 0


def read_disk(path: Path, engine: Engine, marks: Mapping[int, Watermark] | None) -> Disk:
    """Find out whose disk this is.

    :raises ConfigurationError: it belongs to no cluster, or another release wrote it.
    :raises StorageError: it is damaged.
    """
    check_format(engine, path)
    record, topology = read_node(engine, path), read_map(engine)
    if record is None or topology is None:
        raise ConfigurationError(f"{path} belongs to no cluster: leave it out")
    sync_histories, is_old = read_sync_histories(engine), read_rolled_back(engine) is not None
    return Disk(path, engine, record.name, topology, marks, record.identity, sync_histories, is_old)


def _open_disk(path: Path, stack: ExitStack, warn: Warn) -> Disk:
    try:
        engine = RocksEngine(path, read_only=True)
        stack.callback(engine.close)
        disk = read_disk(path, engine, _read_marks(path))
        return disk._replace(revoked=_read_revoked(path, warn), written_ms=_written_ms(path))
    except (OSError, StorageError) as error:
        raise ConfigurationError(f"{error}: leave out {path}") from error


def _written_ms(path: Path) -> int:
    """Only logs and tables have data. RocksDB touches its other files whenever it opens."""
    files = [each.stat() for pattern in ("*.log", "*.sst") for each in path.glob(pattern)]
    return max((each.st_mtime_ns // 10**6 for each in files if each.st_size), default=0)


def _read_revoked(path: Path, warn: Warn) -> frozenset[str]:
    file = RevocationFile(path)
    try:
        serials, damage = file.read(), file.damage()
    except StorageError as error:
        serials, damage = frozenset(), str(error)
    if damage:
        warn(f"{damage}: after the restore, run kvcli cert revoke --again")
    return serials


def _read_marks(path: Path) -> Mapping[int, Watermark] | None:
    try:
        return read_watermarks(path / "marks")
    except OSError, StorageError:  # then this disk never shows that a partition is complete
        return None


def _latest_map(disks: Sequence[Disk]) -> Topology:
    first = disks[0]
    for other in disks[1:]:
        if other.topology.cluster_id != first.topology.cluster_id:
            raise ConfigurationError(
                f"{first.path} and {other.path} belong to different clusters: "
                "use only directories of one cluster"
            )
    return max((disk.topology for disk in disks), key=lambda each: each.epoch)


def _check_sync_histories(disks: Sequence[Disk]) -> None:
    for one, other in combinations(disks, 2):
        if any(
            contradicts(each, other.sync_histories.get(id, ()))
            for id, each in one.sync_histories.items()
        ):
            raise ConfigurationError(
                f"{one.path} and {other.path} have diverged, because a node ran from an old copy "
                "of its directory: each may have writes that the other lacks. Salvage them "
                "separately"
            )


def _is_old_copy(disk: Disk, disks: Sequence[Disk]) -> bool:
    own = disk.sync_histories.get(disk.identity, ())
    return disk.is_rolled_back or any(
        is_behind(own, each.sync_histories.get(disk.identity, ())) for each in disks
    )


def _survivor(at: int, disk: Disk, partition: int, is_old_copy: bool) -> Survivor | None:
    """Return the replica of *partition* on this disk; ``None`` if it has none."""
    row, origin = disk.topology.row_of(partition), disk.topology.origin
    group, id = row.id, row.replica_of(disk.name)
    if id is None:
        return None
    restored = logs.load(disk.engine, group, applied=0)
    if restored is None:
        raise StoreDamaged("its log is missing")
    base = restored.compacted_index, restored.compacted_term
    log = Log(restored.configuration, *base, restored.entries)
    stored = {group: watermark_of(id, restored)}
    is_old = is_old_copy or disk.marks is None or bool(groups_behind(disk.marks, stored))
    last, era = (log.last_term, log.last_index), origin.generation if origin else 0
    return Survivor(at, id, last, log.configuration, is_old, era)


def _as_layout_successor(
    survivor: Survivor, disk: Disk, partition: int, latest: Topology
) -> Survivor:
    """What the replica would be after the map *latest*, if that makes it a layout successor."""
    row, origin = latest.row_of(partition), latest.origin
    id, header = row.replica_of(disk.name), load_header(group_of(partition), disk.engine)
    if origin is None or id is None or header is None or not latest.is_layout_successor(row.id, id):
        return survivor
    if header.generation != origin.generation - 1:
        return survivor
    last, voters = (origin.term, origin.index), Configuration(origin.voters)
    return Survivor(survivor.disk, id, last, voters, survivor.is_old, origin.generation)


# -- the backup -----------------------------------------------------------------------------------


def _policy(disks: Sequence[Disk], warn: Warn) -> Policy:
    """The log of the meta group can have a later map than any node has saved."""
    maps = [disk.topology for disk in disks]
    for disk in disks:
        try:
            for _, record in last_states(disk.engine, range(META, META + 1))[0].records.items():
                stored = StateRecord._make(record)
                maps.append(decode(stored.value, stored.version))
        except _DAMAGE as error:
            if disk.topology.groups[META].replica_of(disk.name) is not None:
                warn(
                    f"{disk.path}: it is unknown whether its replica of the meta group has later "
                    f"settings or revocations: {error}"
                )
    latest = max(maps, key=lambda each: each.epoch)
    return Policy.of(latest).revoking(serial for disk in disks for serial in disk.revoked)


def _empty_state() -> StateView:
    """Return the state of a missing partition. It has one entry, because the log of a new replica
    begins at 0, and all others must begin later."""
    return PartitionState(FIRST_GENERATION).freeze()._replace(applied_index=1)


class Source(NamedTuple):
    """Where a partition of the backup comes from.

    :ivar disk: ``None`` if no replica could be used. Then the partition is empty.
    :ivar is_complete: whether it certainly has every acknowledged write.
    """

    disk: Disk | None
    is_complete: bool


class Salvaged(NamedTuple):
    """What was written.

    :ivar sources: one for each partition.
    :ivar keys: the number of keys.
    :ivar in_doubt: the keys that lack the changes of a transaction that may have committed.
    :ivar may_be_torn: whether the backup may have half of a transaction.
    """

    header: BackupHeader
    sources: list[Source]
    keys: int
    digest: str
    in_doubt: list[bytes]
    may_be_torn: bool


def salvage(
    file: Path,
    directories: Sequence[Path],
    *,
    overwrite: bool,
    without_missing: bool,
    warn: Warn,
    watch: Watch,
) -> Salvaged:
    """Write the backup *file* from the data directories that are left, dated by their last write.

    :param without_missing: leave partitions empty if none of their replicas can be used.
    :raises ConfigurationError: a directory cannot be used, or *file* must not be written.
    :raises Unavailable: no replica of a partition can be used. Then there is no file.
    :raises OSError: *file* cannot be written.
    """
    for path in directories:
        if path.resolve() in file.resolve().parents:
            raise ConfigurationError(f"{file} is inside of {path}: write it to another place")
    with ExitStack() as stack:
        disks = [_open_disk(path, stack, warn) for path in directories]
        created_ms = max(each.written_ms for each in disks)
        with new_file(file, overwrite=overwrite) as stream:
            return Salvage(disks, warn, watch).write(stream, created_ms, without_missing)


class Salvage:
    """Makes a backup from disks that are open.

    :raises ConfigurationError: they belong to different clusters, or have diverged.
    """

    def __init__(self, disks: Sequence[Disk], warn: Warn, watch: Watch) -> None:
        self._disks = disks
        self._topology = _latest_map(disks)
        _check_sync_histories(disks)
        self._is_old_copy = [_is_old_copy(each, disks) for each in disks]
        self._warn = warn
        self._watch = watch
        self._read_bytes = 0
        self._decisions: dict[int, Decisions] = {}
        self._unused: dict[int, Decisions] = {}  # they have committed no transaction
        self._in_doubt: list[bytes] = []
        self._shared: dict[Path, list[StoredState]] = {}

    def write(self, stream: BinaryIO, created_ms: int, without_missing: bool) -> Salvaged:
        """Write the backup. The parameters and errors are those of `salvage`."""
        settings, policy = self._topology.settings, _policy(self._disks, self._warn)
        header = BackupHeader(
            self._topology.cluster_id,
            settings.partitions,
            policy.replicas_wanted or settings.replicas,
            settings.tokens_per_member,
            created_ms,
            __version__,
            policy,
        )
        ranked = [self._rank(partition) for partition in range(settings.partitions)]
        _check_missing([not each for each in ranked], without_missing)
        ranked = self._collect_all(ranked)
        writer, sources, keys = BackupWriter(stream, header), [], 0
        for partition, replicas in enumerate(ranked):
            source, key_count = self._copy(writer, partition, replicas, created_ms)
            sources.append(source)
            keys += key_count
        _check_missing([each.disk is None for each in sources], without_missing)
        is_mixed = self._topology.is_shared and len({id(each.disk) for each in sources}) > 1
        is_whole = all(each.is_complete for each in sources) and not is_mixed
        may_be_torn = bool(self._decisions) and not is_whole
        if may_be_torn:
            self._warn(
                "transactions may be torn, because not every partition is complete: one partition "
                "can have their changes and another lack them, also for keys that are not in doubt"
            )
        return Salvaged(header, sources, keys, writer.finish(), sorted(self._in_doubt), may_be_torn)

    def _rank(self, partition: int) -> _Ranked:
        survivors = []
        for at, disk in enumerate(self._disks):
            try:
                if found := _survivor(at, disk, partition, self._is_old_copy[at]):
                    survivors.append(_as_layout_successor(found, disk, partition, self._topology))
            except _DAMAGE as error:
                self._warn_of(partition, disk, error)
        wanted = {each.id for each in self._topology.row_of(partition).replicas}
        return rank(survivors, wanted)

    def _last_state(self, disk: Disk, partition: int) -> StoredState:
        """The state after the last entry of its log. A shared log is applied only once."""
        ids = disk.topology.stored_ids(disk.topology.row_of(partition).id)
        if len(ids) == 1:
            return last_states(disk.engine, ids)[0]
        if disk.path not in self._shared:
            self._shared[disk.path] = last_states(disk.engine, ids)
        return self._shared[disk.path][partition]

    def _collect_all(self, ranked: list[_Ranked]) -> list[_Ranked]:
        """The ends of two logs differ, so a transaction may be in one and not in the other."""
        while True:
            self._decisions, self._unused = {}, {}
            left = [self._collect(partition, each) for partition, each in enumerate(ranked)]
            if not (self._topology.is_shared and all(each and each[0][1] for each in left)):
                return left
            damaged = {
                survivor.disk
                for before, after in zip(ranked, left, strict=True)
                for survivor, _ in before[: before.index(after[0])]
            }
            if not damaged:
                return left
            rest = [[each for each in own if each[0].disk not in damaged] for own in ranked]
            if not all(each and each[0][1] for each in rest):
                return left
            ranked = rest

    def _collect(self, partition: int, ranked: _Ranked) -> _Ranked:
        """Note the decisions of the best sound replica. Return the replicas that may be copied.

        Other partitions follow these decisions, so no other replica may take its place later.
        """
        for at, (survivor, is_complete) in enumerate(ranked):
            disk = self._disks[survivor.disk]
            try:
                machine = self._last_state(disk, partition).machine
                if not machine.transactions.latest:
                    self._unused[partition] = Decisions({}, is_complete)
                    return ranked[at:]
                machine.digest()  # damage must show now
            except _DAMAGE as error:
                self._warn_of(partition, disk, error)
            else:
                coordinated = machine.transactions.coordinated
                self._decisions[partition] = Decisions(coordinated, is_complete)
                return [ranked[at]]
        return []

    def _settled(self, partition: int, disk: Disk) -> tuple[StateView, list[bytes]]:
        """Return the last state with its committed intents carried out, and the keys in doubt."""
        state = self._last_state(disk, partition)
        homes = self._unused | self._decisions
        resolves, in_doubt = settle(partition, state.machine.transactions, homes)
        numbered = enumerate(resolves, state.machine.applied_index + 1)
        catch_up(
            [state],
            disk.engine,
            [Entry(at, 0, EntryKind.DATA, encode(each)) for at, each in numbered],
        )
        return backup_of(state.freeze()), in_doubt

    def _copy(
        self, writer: BackupWriter, partition: int, ranked: _Ranked, created_ms: int
    ) -> tuple[Source, int]:
        """Write the best replica whose data is sound. Also return its number of keys."""
        for survivor, is_complete in ranked:
            disk = self._disks[survivor.disk]
            try:
                state, in_doubt = self._settled(partition, disk)
                if disk.written_ms:  # a key may expire early, but must not come back
                    stood_ms = ADVANCE_MS + created_ms - disk.written_ms
                    state = state._replace(log_time_ms=state.log_time_ms + stood_ms)
                writer.write(partition, state.applied_index, self._chunks(partition, state))
            except _DAMAGE as error:
                self._warn_of(partition, disk, error)
            else:
                if not self._topology.row_of(partition).has_replica(survivor.id):
                    self._warn(
                        f"partition {partition} can be very old: {disk.path} has the only replica, "
                        "and the cluster had replaced that replica"
                    )
                elif self._is_old_copy[survivor.disk]:
                    self._warn(
                        f"partition {partition} can be very old: {disk.path} was rolled back"
                    )
                self._in_doubt += in_doubt
                return Source(disk, is_complete), len(state.records)
        state = _empty_state()
        writer.write(partition, state.applied_index, self._chunks(partition, state))
        return Source(None, False), 0

    def _chunks(self, partition: int, state: StateView) -> Iterator[bytes]:
        for chunk in Snapshot(state).chunks():
            self._read_bytes += len(chunk)
            self._watch(partition, self._read_bytes)
            yield chunk

    def _warn_of(self, partition: int, disk: Disk, error: Exception) -> None:
        self._warn(f"partition {partition} on {disk.path} is damaged, and is not used: {error}")


def _check_missing(is_missing: Sequence[bool], without_missing: bool) -> None:
    """Check that the backup may be made without these partitions.

    :raises Unavailable: it may not.
    """
    if all(is_missing):
        raise Unavailable("no replica of any partition can be used: there is nothing to salvage")
    if any(is_missing) and not without_missing:
        missing = ", ".join(str(number) for number, each in enumerate(is_missing) if each)
        raise Unavailable(
            f"no replica of these partitions can be used: {missing}. Add the directories of more "
            "nodes, or leave these partitions empty with --without-missing"
        )
