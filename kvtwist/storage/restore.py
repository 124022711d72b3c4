"""Makes the data directory of a new cluster's first node from a backup.

Each founder gets all partitions, because the owners are not known yet. When the cluster is founded,
each node deletes the partitions that it does not own (`kvtwist.node.replication.raft_partitions`).

The directory has a new identity, and belongs to no cluster. It is written under a temporary name,
and renamed when everything is on the disk. So no cluster can start with incomplete data (S4, S6).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from shutil import rmtree
from typing import BinaryIO, TypeAlias

from kvtwist.core.cluster.groups import FIRST_GENERATION, group_of
from kvtwist.core.cluster.topology import check_name
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.core.raft import Configuration, HardState, Ready, SnapshotMetadata
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.errors import ConfigurationError, StoreDamaged
from kvtwist.storage import logs
from kvtwist.storage.backup import (
    OLD_FORMAT,
    BackupHeader,
    BackupReader,
    Readable,
    sync_directory,
    verify,
)
from kvtwist.storage.directory import DataDirectory, RestoredFrom
from kvtwist.storage.engine import Batch, Engine
from kvtwist.storage.legacy.records import convert_snapshot
from kvtwist.storage.snapshots import SnapshotWriter

TERM = 1
"""The term of the last entry before the log of a restored group begins."""
_NO_MEMBERS = Configuration()
"""The members of the groups are known only when the cluster is founded."""
_DIGEST = re.compile(r"[0-9A-Fa-f]{64}")

Watch: TypeAlias = Callable[[int], None]
"""Called with the number of bytes read so far. The file is read twice."""


def restore(
    file: Path,
    directory: Path,
    name: str,
    identity: str,
    make_engine: Callable[[Path], Engine],
    watch: Watch = lambda _: None,
    known_digest: str | None = None,
) -> tuple[BackupHeader, str]:
    """Create *directory* from *file*, for the node *name*. Return the backup's header and digest.

    :param identity: a new identity for the node, with its `kvtwist.core.cluster.version_floor`.
    :param known_digest: refuse a file with another digest.
    :raises ConfigurationError: the directory is not empty, this release cannot read the file, or
        the file has versions above the floor.
    :raises StoreDamaged: the file is damaged. Nothing is created then.
    :raises OSError, StorageError: the file cannot be read, or the directory cannot be written.
    """
    check_name(name)
    if known_digest is not None and not _DIGEST.fullmatch(known_digest):
        raise ConfigurationError(
            f"--digest={known_digest} is not a digest, which has 64 hexadecimal digits: "
            "use the one that `kvcli backup` printed"
        )
    _check_place(directory)
    with file.open("rb") as stream:
        header, digest = verify(_WatchedFile(stream, watch, 0))
        if known_digest is not None and digest != known_digest.lower():
            raise StoreDamaged(f"the digest of the backup is {digest}, not {known_digest.lower()}")
        size_bytes = stream.tell()
        stream.seek(0)
        directory = directory.resolve()
        part = directory.with_name(f"{directory.name}.part")
        _create_part(part)
        try:
            new_directory = DataDirectory(part, make_engine, name, identity)
            try:
                fill(new_directory, _WatchedFile(stream, watch, size_bytes), digest)
            finally:
                new_directory.close()
            sync_directory(part)
            part.replace(directory)
        except BaseException:
            rmtree(part, ignore_errors=True)
            raise
    sync_directory(directory.parent)
    return header, digest


def fill(directory: DataDirectory, stream: Readable, digest: str) -> None:
    """Write a whole backup into an empty directory, then save durably that it is complete.

    :param digest: the digest of the backup when it was verified.
    :raises StoreDamaged: the backup is another one now. The directory must not be used then.
    """
    floor = floor_of([directory.record.identity])
    directory.save_restored(write_partitions(directory.engine, stream, digest, floor))


def write_partitions(engine: Engine, stream: Readable, digest: str, floor: int) -> RestoredFrom:
    """Write all partitions of a backup, without a sync. The errors are those of `fill`."""
    reader = BackupReader(stream)
    for number, applied_index, chunks in reader.partitions():
        try:
            current = convert_snapshot(chunks) if reader.format == OLD_FORMAT else chunks
            for batch in _batches(group_of(number), applied_index, current, floor):
                engine.commit(batch, sync=False)
        except (MalformedBytes, UnknownKind) as error:
            raise StoreDamaged(f"partition {number} of the backup: {error}") from error
    if reader.digest != digest:
        raise StoreDamaged("the backup changed while it was read")
    return RestoredFrom(digest, reader.header.partitions)


def _batches(
    group: int, applied_index: int, chunks: Iterator[bytes], floor: int
) -> Iterator[Batch]:
    """Return the batches that create a group: its state, and a log that continues after it.
    Sessions are left out, because they belong to clients of the old cluster."""
    writer = SnapshotWriter(group, 0, applied_index)
    for chunk in chunks:
        yield from writer.feed(chunk)
    yield from writer.finish(with_sessions=False)
    batch = Batch()
    revision = writer.begin(batch, FIRST_GENERATION).revision
    if 0 < floor <= revision:
        raise ConfigurationError(
            f"the backup has version {revision}, and new versions would begin at {floor}: correct "
            "this machine's clock, or give --versions-above a number that the old cluster never "
            "reached"
        )
    logs.save_base(batch, group, SnapshotMetadata(applied_index, TERM, _NO_MEMBERS))
    logs.save(batch, group, Ready(1, HardState(TERM, 0, applied_index)), applied_index)
    yield batch


def _check_place(directory: Path) -> None:
    if directory.is_dir():
        if any(directory.iterdir()):
            raise ConfigurationError(
                f"{directory} is not empty: use a new --data-dir. A restore overwrites no data"
            )
    elif directory.exists():
        raise ConfigurationError(f"{directory} is not a directory: use a new --data-dir")


def _create_part(part: Path) -> None:
    try:
        part.mkdir(mode=0o700)
    except FileExistsError:
        raise ConfigurationError(
            f"{part} exists: another restore is running, or one was interrupted; then remove it"
        ) from None


class _WatchedFile:
    """A file that reports how much of it has been read."""

    def __init__(self, stream: BinaryIO, watch: Watch, before_bytes: int) -> None:
        self._stream = stream
        self._watch = watch
        self._before_bytes = before_bytes

    def read(self, count: int) -> bytes:
        data = self._stream.read(count)
        self._watch(self._before_bytes + self._stream.tell())
        return data
