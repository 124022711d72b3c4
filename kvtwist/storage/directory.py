"""A node's data directory: who the node is, and whether it may start with these data.

The directory has the database, and the watermarks beside it. The database also has the node's own
record: its name, its random *identity*, and how often it was started. Once the node belongs to a
cluster, the database has the map of that cluster, too.

Other nodes know a voter by its identity, not by its name or address. So two nodes must never use
the same identity, and a directory must never go back to an earlier state (R11, S7). The watermarks
show if only the database did. Other members notice if the whole directory did
(`kvtwist.core.cluster.sync_history`).
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from twisted.logger import Logger

from kvtwist.core.cluster import sync_history
from kvtwist.core.cluster.bootstrap import POLICY_TAG
from kvtwist.core.cluster.meta import decode, encode
from kvtwist.core.cluster.policy import DEFAULT_POLICY, Policy
from kvtwist.core.cluster.rollback_evidence import Peer
from kvtwist.core.cluster.sync_history import SyncHistory
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.cluster.version_floor import floor_of, with_floor
from kvtwist.core.raft import Restored
from kvtwist.errors import ConfigurationError, StoreDamaged
from kvtwist.storage.checksums import decode_frame, encode_frame
from kvtwist.storage.engine import Batch, Engine, EngineView
from kvtwist.storage.layout import (
    DIVERGED,
    FORMAT,
    MAP,
    NODE,
    ROLLBACK_EVIDENCE,
    ROLLED_BACK,
    STORE,
    SYNC_HISTORY,
)
from kvtwist.storage.revocations import RevocationFile
from kvtwist.storage.states import remove_group
from kvtwist.storage.watermarks import Watermark, Watermarks, groups_behind

_log = Logger(namespace="kvtwist.storage")

NODE_MARK = 0
"""The key of the node's own watermark (`DataDirectory.map_watermark`). Raft groups begin at 1."""
OLD_FORMAT = 2
"""The format that ``kvcli migrate`` converts."""
OLD_MARKS = b"kvtwist marks 1\n"
"""The beginning of its file of watermarks."""
MIGRATING = 0
"""The format of a database that ``kvcli migrate`` has not finished. Every release refuses it."""
_EPOCH_BYTES = 8
_POLICY = "policy, which needs a kvtwist after 0.3.0"
"""The name of a stored field, so it must not change."""


class NeedsMigration(ConfigurationError):
    """The directory has `OLD_FORMAT`, or its migration was interrupted."""

    def __init__(self, path: Path, format: int) -> None:
        what = "is partly migrated" if format == MIGRATING else f"has format {format}"
        super().__init__(
            f"{path} {what}; this release knows {FORMAT}: stop all nodes, and convert their "
            "directories together with `kvcli migrate DIR...`"
        )


@dataclass(frozen=True, slots=True)
class RestoredFrom:
    """The backup from which a directory was restored.

    :ivar digest: identifies the backup; hexadecimal.
    :ivar partitions: how many were made of the backup. All of them are in the directory.
    :ivar created_ms: the time of the backup, since which its TTLs have run. With 0 they are kept.
    :ivar versions_above: new versions begin above this, even if the clock is lower.
    :ivar is_unstarted: whether no node has run with it, so that no founder knows its identity.
    """

    digest: str
    partitions: int
    policy: Policy = DEFAULT_POLICY
    created_ms: int = 0
    versions_above: int = 0
    is_unstarted: bool = False

    @property
    def tagged_digest(self) -> str:
        """What all founders must agree on."""
        policy = "" if self.policy == DEFAULT_POLICY else POLICY_TAG
        aged = "AGED" if self.created_ms else ""
        above = f"ABOVE{self.versions_above}" if self.versions_above else ""
        return policy + self.digest + aged + above


@dataclass(frozen=True, slots=True)
class RolledBack:
    """The directory is an old copy. Its replicas must never run again.

    :ivar evidence: how the node knows, for people.
    :ivar identity: with which the node joins its cluster again.
    """

    evidence: str
    identity: str


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """Who a node is.

    :ivar start_count: how often it was started, including this time.
    :ivar restored: its backup, until the partitions that this node does not own are deleted.
    :ivar is_secure: whether it had a certificate at its last start.
    """

    name: str
    identity: str
    start_count: int = 0
    restored: RestoredFrom | None = None
    is_secure: bool = False


class DataDirectory:
    """An open data directory. Its methods wait for the disk, so use them only while the node
    starts.

    :param make_engine: opens the engine in a directory.
    :param name: the node's ``--id``.
    :param new_identity: used if the directory is new.
    :param open_watermarks: opens the file of watermarks.
    :raises ConfigurationError: the directory belongs to another node, or to a later release.
    :raises StorageError: the directory cannot be opened, or has gone back to an earlier state.

    :ivar topology: the map of the cluster when the directory was opened; ``None`` if the node did
        not belong to one.
    :ivar sync_histories: those that the node knew then, by identity.
    :ivar diverged: the members that it refused then, by identity, each with the reason.
    :ivar accusers: the peers whose rollback evidence was undecided then.
    :ivar rolled_back: ``None`` unless the directory is known to be an old copy.
    """

    def __init__(
        self,
        path: Path,
        make_engine: Callable[[Path], Engine],
        name: str,
        new_identity: str,
        open_watermarks: Callable[[Path], Watermarks] = Watermarks,
        open_revocations: Callable[[Path], RevocationFile] = RevocationFile,
    ) -> None:
        self._path = path
        self.revocations = open_revocations(path)
        self.engine = make_engine(path)
        try:
            check_format(self.engine, path)
            self.record = read_node(self.engine, path) or NodeRecord(name, new_identity)
            self._check_name(name)
            self.topology = read_map(self.engine)
            self.sync_histories = read_sync_histories(self.engine)
            diverged = _by_identity(self.engine, DIVERGED)
            self.diverged = {identity: why.decode() for identity, why in diverged.items()}
            self.accusers = read_accusers(self.engine)
            self.rolled_back = read_rolled_back(self.engine)
            self.watermarks = open_watermarks(path / "marks")
        except BaseException:
            self.engine.close()
            raise
        try:
            self._count_start()
        except BaseException:
            self.close()
            raise

    @property
    def first_policy(self) -> Policy:
        """That of a cluster that this node bootstraps."""
        return self.record.restored.policy if self.record.restored else DEFAULT_POLICY

    def _check_name(self, name: str) -> None:
        if self.record.name != name:
            raise ConfigurationError(
                f"{self._path} belongs to {self.record.name}, not to {name}: "
                f"start it with --id={self.record.name}, or give {name} another --data-dir"
            )

    def _count_start(self) -> None:
        # Not by the count of starts: the first one may have crashed before it wrote its mark.
        if self.topology is not None and NODE_MARK not in self.watermarks.known:
            _log.warn(
                "{path} was missing or empty, although this node has run before: it cannot check "
                "whether its database is an old copy. Find out what has removed the file",
                path=self._path / "marks",
            )
        check_node_mark(self.watermarks.known, self.record, self.topology, self._path)
        self._save(replace(self.record, start_count=self.record.start_count + 1))
        self.watermarks.raise_to({NODE_MARK: self.map_watermark(_epoch_of(self.topology))})

    def map_watermark(self, epoch: int) -> Watermark:
        """The node's own watermark while it has the map of this *epoch*. Raise it after each commit
        of a map.

        Its ``term`` is the number of starts, and ``committed`` is the epoch. This does not wait for
        the disk.
        """
        return Watermark(term=self.record.start_count, committed=epoch)

    def save_first_map(self, topology: Topology) -> None:
        """The node belongs to a cluster now: save its map, durably.

        An old copy gets its new identity in the same batch, and loses all its replicas.
        """
        batch, record = Batch(), self.record
        put_map(batch, topology)
        if self.rolled_back is not None:
            for group in topology.groups:
                for id in topology.stored_ids(group):
                    remove_group(batch, id)
            batch.delete(ROLLED_BACK)
            for kind in (SYNC_HISTORY, DIVERGED):
                batch.delete_range(kind, kind + b"\xff")
            record = replace(record, identity=self.rolled_back.identity, restored=None)
        self._save(record, batch)
        self.rolled_back = None
        self.watermarks.raise_to({NODE_MARK: self.map_watermark(topology.epoch)})

    def save_rolled_back(self, rolled_back: RolledBack) -> None:
        """Save durably that this is an old copy. Its data stays until `save_first_map`."""
        batch = Batch()
        batch.put(ROLLED_BACK, encode_frame(ROLLED_BACK, json.dumps(asdict(rolled_back)).encode()))
        self.engine.commit(batch, sync=True)
        self.rolled_back = rolled_back

    def save_restored(self, restored: RestoredFrom) -> None:
        """Save that all data of the backup is here. This sync also makes all earlier commits
        durable."""
        self._save(replace(self.record, restored=restored))

    def start_restored(self, clock_us: int) -> None:
        """Raise the floor of a restored directory to the clock, if this is its first start. The
        restore may be hours old, or the directory a saved copy."""
        record, restored = self.record, self.record.restored
        if restored is not None and restored.is_unstarted:
            identity = with_floor(record.identity, max(clock_us, floor_of([record.identity])))
            started = replace(restored, is_unstarted=False)
            self._save(replace(record, identity=identity, restored=started))

    def finish_restore(self, batch: Batch) -> None:
        """Commit *batch*, which deletes the partitions that this node does not own. After that the
        directory is like any other."""
        self._save(replace(self.record, restored=None), batch)

    def check_security(self, is_secure: bool, is_insecure: bool) -> None:
        """Check that the node does not lose its certificate by mistake.

        :param is_secure: whether it has one now.
        :param is_insecure: whether the user has said that it needs none.
        :raises ConfigurationError: it had one before.
        """
        if self.record.is_secure and not is_secure and not is_insecure:
            raise ConfigurationError(
                f"{self._path} was used with a certificate: start {self.record.name} with --cert "
                "again, or with --insecure to give everybody all rights"
            )
        if self.record.is_secure != is_secure:
            self._save(replace(self.record, is_secure=is_secure))

    def check_partitions(self, partitions: int) -> None:
        """Check that a cluster with this number of partitions can be founded from the backup.

        :raises ConfigurationError: the backup has another number.
        """
        restored = self.record.restored
        if restored is not None and restored.partitions != partitions:
            raise ConfigurationError(
                f"{self._path} was restored with --partitions={restored.partitions}, "
                f"not {partitions}: start every initial member with "
                f"--partitions={restored.partitions}, or restore with --partitions={partitions}"
            )

    def check_watermarks(self, restored: Mapping[int, tuple[int, Restored]]) -> None:
        """Check that no replica's log has lost anything.

        :param restored: for each group, the id of this node's replica, and its log.
        :raises StoreDamaged: a log is behind its watermark.
        """
        stored = {group: watermark_of(*each) for group, each in restored.items()}
        groups = groups_behind(self.watermarks.known, stored)
        if groups:
            raise StoreDamaged(
                f"{self._path} is an old copy: it lacks durable log entries or votes of groups "
                f"{', '.join(map(str, groups[:5]))}{', ...' if len(groups) > 5 else ''}. "
                "A node must not use it: put back the newest data"
            )

    def close(self) -> None:
        self.watermarks.close()
        self.engine.close()

    def _save(self, record: NodeRecord, batch: Batch | None = None) -> None:
        batch = batch or Batch()
        put_node(batch, record)
        self.engine.commit(batch, sync=True)
        self.record = record


def watermark_of(replica: int, restored: Restored) -> Watermark:
    """How far the log of a replica is."""
    last = restored.compacted_index + len(restored.entries)
    return Watermark(replica, restored.hard_state.term, restored.hard_state.vote, last)


def _epoch_of(topology: Topology | None) -> int:
    return 0 if topology is None else topology.epoch


def check_node_mark(
    known: Mapping[int, Watermark], record: NodeRecord, topology: Topology | None, path: Path
) -> None:
    """Check that the database has the latest record of the node, and its latest map.

    :raises StoreDamaged: the database is behind the node's own watermark.
    """
    mark, epoch = known.get(NODE_MARK, Watermark()), _epoch_of(topology)
    if record.start_count < mark.term or epoch < mark.committed:
        raise StoreDamaged(
            f"{path} is an old copy: the database knows {record.start_count} starts of its node "
            f"and version {epoch} of the cluster's map, but there were {mark.term} starts and "
            f"version {mark.committed}. A node must not use it: put back the newest data"
        )


def check_format(view: EngineView, path: Path) -> None:
    """Check that this release knows the format of the database.

    :raises ConfigurationError: another release wrote it.
    """
    found = read_format(view)
    if found is None or found == FORMAT:
        return
    if found in (OLD_FORMAT, MIGRATING):
        raise NeedsMigration(path, found)
    remedy = "use a later kvtwist"
    if found < FORMAT:
        remedy = "an earlier kvtwist wrote it; use that release, or a new directory"
    raise ConfigurationError(f"{path} has format {found}; this release knows {FORMAT}: {remedy}")


def check_not_old(path: Path) -> None:
    """Recognize `OLD_FORMAT` without opening the database, which would rewrite its files.

    :raises NeedsMigration: the directory has that format.
    """
    marks = path / "marks"
    with suppress(OSError):  # `DataDirectory` reports it
        if marks.is_file() and marks.read_bytes().startswith(OLD_MARKS):
            raise NeedsMigration(path, OLD_FORMAT)


def read_format(view: EngineView) -> int | None:
    """Return the format of the database, or ``None`` if it is new."""
    frame = view.get(STORE)
    return None if frame is None else int(json.loads(decode_frame(STORE, frame))["format"])


def put_format(batch: Batch, format: int) -> None:
    batch.put(STORE, encode_frame(STORE, json.dumps({"format": format}).encode()))


def put_node(batch: Batch, record: NodeRecord) -> None:
    """Put the node's own record into *batch*, with the format of the database."""
    put_format(batch, FORMAT)
    batch.put(NODE, encode_frame(NODE, _encode(record)))


def read_node(view: EngineView, path: Path) -> NodeRecord | None:
    """Return the node's own record, or ``None`` if there is none yet.

    :raises StoreDamaged: it is damaged.
    """
    frame = view.get(NODE)
    if frame is None:
        return None
    try:
        fields: dict[str, Any] = json.loads(decode_frame(NODE, frame))
        restored = fields.pop("restored", None)
        if restored and _POLICY in restored:
            restored["policy"] = Policy.decode(restored.pop(_POLICY).encode())
        return NodeRecord(
            start_count=fields.pop("life"),
            restored=restored and RestoredFrom(**restored),
            **fields,
        )
    except (ValueError, TypeError, KeyError, ConfigurationError) as error:
        raise StoreDamaged(f"{path}: the node's own record cannot be read: {error}") from error


def read_map(view: EngineView) -> Topology | None:
    """Return the map of the node's cluster, or ``None`` if the node belongs to none.

    :raises ConfigurationError: a later release wrote it.
    :raises StoreDamaged: it is damaged.
    """
    frame = view.get(MAP)
    if frame is None:
        return None
    data = decode_frame(MAP, frame)
    return decode(data[_EPOCH_BYTES:], int.from_bytes(data[:_EPOCH_BYTES], "big"))


def put_map(batch: Batch, topology: Topology) -> None:
    epoch = topology.epoch.to_bytes(_EPOCH_BYTES, "big")
    batch.put(MAP, encode_frame(MAP, epoch + encode(topology)))


def read_rolled_back(view: EngineView) -> RolledBack | None:
    """:raises StoreDamaged: the record is damaged."""
    frame = view.get(ROLLED_BACK)
    return None if frame is None else RolledBack(**json.loads(decode_frame(ROLLED_BACK, frame)))


def read_sync_histories(engine: Engine) -> dict[str, SyncHistory]:
    """Return all sync histories that the node knows, by identity.

    :raises StoreDamaged: one is damaged.
    """
    return sync_history.decode(b"".join(_by_identity(engine, SYNC_HISTORY).values()))


def read_accusers(engine: Engine) -> list[Peer]:
    """:raises StoreDamaged: a record is damaged."""
    return [Peer.decode(each.decode()) for each in _by_identity(engine, ROLLBACK_EVIDENCE).values()]


def _by_identity(engine: Engine, kind: bytes) -> dict[str, bytes]:
    return {
        key.removeprefix(kind).decode(): decode_frame(key, frame)
        for key, frame in engine.scan(kind + b"0", kind + b"\xff")  # identities are hexadecimal
    }


def put_sync_history(batch: Batch, identity: str, table: bytes) -> None:
    """:param table: has only the sync history of *identity*. An empty one deletes it."""
    _put_or_delete(batch, SYNC_HISTORY + identity.encode(), table)


def put_diverged(batch: Batch, identity: str, why: str) -> None:
    """:param why: empty if the member has not diverged."""
    _put_or_delete(batch, DIVERGED + identity.encode(), why.encode())


def put_rollback_evidence(batch: Batch, identity: str, accuser: Peer | None) -> None:
    """:param accuser: ``None`` if the rollback evidence of that member has ended."""
    _put_or_delete(
        batch, ROLLBACK_EVIDENCE + identity.encode(), accuser.encode().encode() if accuser else b""
    )


def _put_or_delete(batch: Batch, key: bytes, payload: bytes) -> None:
    if payload:
        batch.put(key, encode_frame(key, payload))
    else:
        batch.delete(key)


def _encode(record: NodeRecord) -> bytes:
    fields: dict[str, Any] = {
        "name": record.name,
        "identity": record.identity,
        "life": record.start_count,
    }
    if record.is_secure:
        fields["is_secure"] = True
    if (restored := record.restored) is not None:
        fields["restored"] = {name: value for name, value in asdict(restored).items() if value}
        del fields["restored"]["policy"]
        if restored.policy != DEFAULT_POLICY:
            fields["restored"][_POLICY] = restored.policy.encode().decode()
    return json.dumps(fields, sort_keys=True).encode()
