"""Makes the data directory of a new cluster's first node from a backup.

Each founder gets all partitions, because the owners are not known yet. When the cluster is founded,
each node deletes the partitions that it does not own (`kvtwist.node.replication.driving.recovery`).

The directory has a new identity, and belongs to no cluster. It may be a mount point, so it cannot
be renamed. Its files are written in a subdirectory, and moved up when the whole backup is verified
and on the disk. The lock file comes last: every release refuses a directory with files and without
it. So no cluster can start with incomplete data (S4, S6).
"""

from __future__ import annotations

import fcntl
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from shutil import rmtree
from typing import NamedTuple

from kvtwist.core.cluster.policy import DEFAULT_POLICY
from kvtwist.core.cluster.topology import ClusterSettings, check_name
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.errors import ConfigurationError
from kvtwist.storage import lock
from kvtwist.storage.backup import BackupHeader, BackupReader, Readable
from kvtwist.storage.directory import DataDirectory, RestoredFrom
from kvtwist.storage.engine import Batch, Engine
from kvtwist.storage.offline.reading import check_digest_form, read_snapshots
from kvtwist.storage.offline.regrouping import Regrouping
from kvtwist.storage.sync import sync_directory

SKEW_MS_MAX = 60_000
"""The clock may be so far behind that of the machine that made the backup."""
_PART = "restore.part"


class Contents(NamedTuple):
    """What a verified backup has. *header* has the number of partitions that were made of it."""

    header: BackupHeader
    digest: str
    keys: int

    @property
    def restored_from(self) -> RestoredFrom:
        return RestoredFrom(
            self.digest, self.header.partitions, self.header.policy or DEFAULT_POLICY
        )


def restore(
    stream: Readable,
    directory: Path,
    name: str,
    identity: str,
    make_engine: Callable[[Path], Engine],
    known_digest: str | None = None,
    partitions: int | None = None,
    keeps_ttls: bool = False,
    versions_above: int = 0,
) -> Contents:
    """Create *directory* from a backup, for the node *name*. After an error it is as before.

    :param identity: a new identity for the node, with its `kvtwist.core.cluster.version_floor`.
    :param known_digest: refuse a backup with another digest.
    :param partitions: of the new cluster; by default as many as the backup has.
    :param keeps_ttls: do not subtract the backup's age from them.
    :raises ConfigurationError: the directory is not empty, this release cannot read the backup, or
        its versions or its time are above the floor.
    :raises StoreDamaged: the backup is damaged.
    :raises OSError, StorageError: the backup cannot be read, or the directory cannot be written.
    """
    check_name(name)
    if partitions is not None:
        ClusterSettings(partitions)
    with _new_files(directory.resolve()) as part:
        new_directory = DataDirectory(part, make_engine, name, identity)
        try:
            return fill(new_directory, stream, known_digest, partitions, keeps_ttls, versions_above)
        finally:
            new_directory.close()


def fill(
    directory: DataDirectory,
    stream: Readable,
    known_digest: str | None,
    partitions: int | None = None,
    keeps_ttls: bool = False,
    versions_above: int = 0,
) -> Contents:
    """Write a whole backup into an empty directory, then save durably that it is complete.

    :raises StoreDamaged: the directory must not be used.
    """
    clock_us = floor_of([directory.record.identity])
    floor = max(clock_us, versions_above)
    contents = read_partitions(stream, directory.engine, known_digest, floor, partitions)
    created_ms = 0 if keeps_ttls else contents.header.created_ms
    if 0 < clock_us // 1000 < created_ms - SKEW_MS_MAX:
        raise ConfigurationError(
            f"the backup was made {created_ms // 1000 - clock_us // 10**6:,} s after this "
            "machine's time, so its age is unknown: correct the clock, or pass --keep-ttls"
        )
    restored = replace(
        contents.restored_from,
        created_ms=created_ms,
        versions_above=versions_above,
        is_unstarted=clock_us > 0,
    )
    directory.save_restored(restored)
    return contents


def read_partitions(
    stream: Readable,
    engine: Engine | None,
    known_digest: str | None,
    floor: int = 0,
    partitions: int | None = None,
) -> Contents:
    """Verify a backup, and write its partitions into *engine*, without a sync.

    The errors are those of `restore`.
    """
    check_digest_form(known_digest)

    def commit(batch: Batch) -> None:
        if engine is not None:
            engine.commit(batch, sync=False)

    reader = BackupReader(stream)
    header = replace(reader.header, partitions=partitions or reader.header.partitions)
    groups = Regrouping(reader.header.partitions, header.partitions, commit)

    def add(number: int, applied_index: int, chunks: Iterator[bytes]) -> None:
        _check_floor(floor, groups.add(number, applied_index, chunks))

    read_snapshots(reader, known_digest, add)
    return Contents(header, reader.digest, groups.finish())


def _check_floor(floor: int, revision: int) -> None:
    if 0 < floor <= revision:
        raise ConfigurationError(
            f"the backup has version {revision}, and new versions would begin at {floor}: correct "
            "this machine's clock, or give --versions-above a number that the old cluster never "
            "reached"
        )


@contextmanager
def _new_files(directory: Path) -> Iterator[Path]:
    """Yield a directory whose files become those of *directory*, unless there is an exception."""
    is_new = not directory.exists()
    if is_new:
        directory.mkdir(mode=0o700)
    elif not directory.is_dir():
        raise ConfigurationError(f"{directory} is not a directory: use a new --data-dir")
    part = directory / _PART
    with _alone_in(directory):
        lock.check_users(directory)
        _check_empty(directory)
        rmtree(part, ignore_errors=True)  # of a restore that was killed
        moved = []
        try:
            part.mkdir(mode=0o700)
            yield part
            _check_empty(directory)
            for name in sorted(os.listdir(part), key=lambda name: name == lock.NAME):
                if name == lock.NAME:
                    sync_directory(directory)
                moved.append(directory / name)
                (part / name).rename(directory / name)
            part.rmdir()
        except BaseException:
            with suppress(OSError):
                for path in reversed(moved):
                    path.unlink(missing_ok=True)
                rmtree(part, ignore_errors=True)
                if is_new:
                    directory.rmdir()
            raise
    sync_directory(directory)
    if is_new:
        sync_directory(directory.parent)


@contextmanager
def _alone_in(directory: Path) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigurationError(f"another restore is writing {directory}") from None
        yield
    finally:
        os.close(descriptor)


def _check_empty(directory: Path) -> None:
    if lock.names_in(directory) - {_PART}:
        raise ConfigurationError(
            f"{directory} is not empty: use a new --data-dir. A restore overwrites no data"
        )
