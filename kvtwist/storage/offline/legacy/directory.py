"""Data directories of format 2: whose they are, and the backup that a cluster's directories make.

Each partition comes from the replica with the newest log, with all its entries applied, as after an
election. Among a majority of the replicas, that log has every committed entry (Raft paper, 5.4.1).
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from struct import Struct
from typing import BinaryIO, NamedTuple
from zlib import crc32

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft import Restored
from kvtwist.core.raft_terms import majority
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.errors import ConfigurationError, StorageError, StoreDamaged, StoreLocked
from kvtwist.storage import layout, logs
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.storage.checksums import decode_frame
from kvtwist.storage.directory import NODE_MARK, OLD_MARKS, watermark_of
from kvtwist.storage.engine import Engine
from kvtwist.storage.offline.legacy.replay import Replay
from kvtwist.storage.watermarks import Watermark, groups_behind

_MARK = Struct(">QQQQI")
_DAMAGE = (StorageError, MalformedBytes, UnknownKind, ValueError, KeyError, FileNotFoundError)


class OldCluster(NamedTuple):
    """A bootstrap record.

    :ivar header: of its backup. It has no time, so the same data always has the same digest.
    :ivar members: their identities, by name.
    """

    header: BackupHeader
    members: dict[str, str]


class OldDirectory(NamedTuple):
    """An open directory.

    :ivar cluster: ``None`` if its node has not bootstrapped.
    """

    path: Path
    engine: Engine
    name: str
    identity: str
    cluster: OldCluster | None
    marks: dict[int, Watermark]


@contextmanager
def reading(path: Path) -> Iterator[None]:
    """Turn any sign of damage into a `StoreDamaged` that names *path*."""
    try:
        yield
    except StoreLocked:
        raise
    except _DAMAGE as error:
        raise StoreDamaged(
            f"{path} is damaged ({error}): use a sound copy, or leave it out and name its node "
            "with --lost"
        ) from error


def read_directory(path: Path, engine: Engine) -> OldDirectory:
    """:raises StoreDamaged: the node's record or its watermarks are damaged."""
    with reading(path):
        node = json.loads(decode_frame(layout.NODE, engine.get(layout.NODE) or b""))
        marks = _read_marks(path / "marks")
        if node["life"] < marks.get(NODE_MARK, Watermark()).term:
            raise StoreDamaged("its database is older than its watermarks")
        cluster = None
        if bootstrap_record := node["founding"]:
            members = {name: identity for name, identity, _ in bootstrap_record["members"]}
            settings = bootstrap_record["settings"]
            record = {"format": 1, "members": [*members.items()], "settings": settings}
            id = sha256(json.dumps(record, sort_keys=True, separators=(",", ":")).encode())
            numbers = settings["partitions"], settings["replicas"], settings["tokens_per_member"]
            header = BackupHeader(id.hexdigest()[:32], *numbers, created_ms=0, software="9e09182")
            cluster = OldCluster(header, members)
        return OldDirectory(path, engine, node["name"], node["identity"], cluster, marks)


def _read_marks(path: Path) -> dict[int, Watermark]:
    data, marks = path.read_bytes(), {}
    if not data.startswith(OLD_MARKS):
        raise StoreDamaged("its watermarks have an unknown format")
    for at in range(len(OLD_MARKS), len(data) - _MARK.size + 1, _MARK.size):
        group, term, vote, committed, checksum = _MARK.unpack_from(data, at)
        if checksum == crc32(data[at : at + _MARK.size - 4]):
            marks[group] = Watermark(0, term, vote, committed)
        elif at + _MARK.size != len(data):  # a crash can tear the last one
            raise StoreDamaged(f"its watermarks have a wrong checksum at byte {at}")
    return marks


def cluster_of(directories: Sequence[OldDirectory], lost: Collection[str]) -> OldCluster:
    """Return the cluster of which these are all directories, but for those of the *lost* nodes.

    :raises ConfigurationError: they are not.
    """
    first = next((each for each in directories if each.cluster), directories[0])
    if first.cluster is None:
        raise ConfigurationError(
            f"{first.path} never belonged to a cluster: remove it, or restore its backup again"
        )
    members = first.cluster.members
    paths: dict[str, Path] = {}
    for each in directories:
        if members.get(each.name) != each.identity or each.cluster not in (None, first.cluster):
            raise ConfigurationError(
                f"{first.path} and {each.path} belong to different clusters: migrate one cluster "
                "at a time"
            )
        if paths.setdefault(each.name, each.path) != each.path:
            raise ConfigurationError(
                f"{paths[each.name]} and {each.path} both belong to {each.name}: use the newer one"
            )
    missing = sorted(members.keys() - paths.keys())
    if wrong := sorted({*lost} - {*missing}):
        raise ConfigurationError(
            f"--lost={wrong[0]} is not a member whose directory is missing: the cluster has "
            f"{', '.join(members)}"
        )
    if unnamed := [name for name in missing if name not in lost]:
        raise ConfigurationError(
            f"the directory of {', '.join(unnamed)} is missing: pass the directories of all nodes "
            "in one command, or name a node whose disk is gone with --lost"
        )
    return first.cluster


def write_backup(
    stream: BinaryIO,
    cluster: OldCluster,
    directories: Sequence[OldDirectory],
    watch: Callable[[int], None],
) -> tuple[str, int]:
    """Write a backup with every acknowledged write. Return its digest and the number of keys.

    :param watch: called with the number of each partition.
    :raises ConfigurationError: a partition has lost its majority.
    :raises StoreDamaged: a log is damaged, or the data of the replica that is used.
    """
    writer, keys = BackupWriter(stream, cluster.header), 0
    for partition in range(cluster.header.partitions):
        watch(partition)
        directory, log = _newest_log(partition, cluster, directories)
        with reading(directory.path):
            state = Replay(directory.engine, group_of(partition), log)
            writer.write(partition, state.index, state.chunks())
        keys += state.key_count
    return writer.finish(), keys


def _newest_log(
    partition: int, cluster: OldCluster, directories: Sequence[OldDirectory]
) -> tuple[OldDirectory, Restored]:
    found = [(each, log) for each in directories if (log := _log(each, group_of(partition)))]
    # Membership never changed. Until a restored node bootstraps, it has logs without voters.
    voters = sum(bool(log.configuration.voters) for _, log in found)
    replicas = min(cluster.header.replicas, len(cluster.members))
    if not found or (len(directories) < len(cluster.members) and voters < majority(replicas)):
        raise ConfigurationError(
            f"these directories have {voters} of the {replicas} replicas of partition {partition}, "
            "so acknowledged writes could be missing: add the directories of more nodes"
        )
    return max(found, key=lambda each: _last(each[1]))


def _log(directory: OldDirectory, group: int) -> Restored | None:
    with reading(directory.path):
        log = logs.load(directory.engine, group, applied=0)
        stored = Watermark() if log is None else watermark_of(0, log)
        if groups_behind(directory.marks, {group: stored}):
            raise StoreDamaged(f"the log of group {group} is older than its watermark")
        return log


def _last(log: Restored) -> tuple[int, int]:
    term = log.entries[-1].term if log.entries else log.compacted_term
    return term, log.compacted_index + len(log.entries)
