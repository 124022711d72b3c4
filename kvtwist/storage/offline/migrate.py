"""Converts the data directories of a stopped cluster from format 2, in place.

The directories are merged into one backup, which is then restored into each of them. So the nodes
bootstrap a new cluster, as after ``kvcli restore``. A directory may be a mount point, so nothing is
written outside of it, and it is never renamed. Each goes through these steps:

1. Its files are copied to `ORIGINAL`. It still has format 2.
2. One commit empties the database, and marks it as `MIGRATING`. No release starts on it.
3. The backup is written into it. The last commit gives it today's format.

**Interruptions.** Each run makes the backup anew, from the directories that still have format 2 and
the originals of the others. So it includes what old nodes have acknowledged between two runs.
Founders bootstrap only if all have the same backup, so a half-converted cluster does not start.
"""

from __future__ import annotations

import fcntl
import os
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.errors import ConfigurationError, DiskFull, StoreLocked
from kvtwist.storage import layout
from kvtwist.storage.backup import BackupHeader
from kvtwist.storage.directory import (
    MIGRATING,
    OLD_FORMAT,
    NodeRecord,
    check_format,
    put_format,
    put_node,
    read_format,
    read_node,
)
from kvtwist.storage.engine import Batch
from kvtwist.storage.lock import DirectoryLock
from kvtwist.storage.new_file import new_file
from kvtwist.storage.offline.legacy.directory import (
    cluster_of,
    read_directory,
    reading,
    write_backup,
)
from kvtwist.storage.offline.restore import read_partitions
from kvtwist.storage.rocks import RECOVERY_BYTES, RocksEngine
from kvtwist.storage.sync import sync_directory
from kvtwist.storage.watermarks import Watermarks

ORIGINAL = "format-2"
"""The subdirectory with the original files. It is a complete data directory."""
BACKUP = "migration.backup"
_MARKS_THEN = "marks.migrated"
"""In `ORIGINAL`: its watermarks as they were copied. Each start of a node changes them."""


class Migrated(NamedTuple):
    """The result of a migration.

    :ivar names: of the nodes, in the order of their directories.
    :ivar backup: the file from which the lost nodes must be restored, if there are any.
    """

    header: BackupHeader
    names: list[str]
    keys: int
    digest: str
    backup: Path | None


class _Directory(NamedTuple):
    """An open directory. While its read-only *engine* is open, no node can start on it.

    :ivar is_used: whether it has today's format, and its node has bootstrapped.
    :ivar digest: of the backup that it was converted with; empty if there is none.
    """

    path: Path
    engine: RocksEngine
    format: int
    is_used: bool = False
    digest: str = ""


def migrate(
    paths: Sequence[Path],
    lost: Collection[str],
    new_identity: Callable[[], str],
    watch: Callable[[str], None] = lambda _: None,
) -> Migrated | None:
    """Convert the directories of all nodes. Return ``None`` if their cluster runs today's format.

    :param lost: the nodes whose directories are gone.
    :param new_identity: returns a random identity with a `kvtwist.core.cluster.version_floor`.
    :param watch: called with a few words about each step.
    :raises StoreLocked: a directory is in use.
    :raises ConfigurationError, StoreDamaged: acknowledged writes could be lost. Nothing is changed.
    :raises OSError, StorageError: a directory cannot be written.
    """
    with ExitStack() as stack:
        directories = [_open(path, stack) for path in {p.resolve(): p for p in paths}.values()]
        if _is_done(directories):
            return None
        sources = [_source(each, stack) for each in directories]
        old = [read_directory(*each) for each in sources]
        cluster = cluster_of(old, lost)
        for each in directories:
            for name in (BACKUP, f"{BACKUP}.part"):
                (each.path / name).unlink(missing_ok=True)
        file = directories[0].path / BACKUP
        with new_file(file, overwrite=True) as stream:
            digest, keys = write_backup(
                stream, cluster, old, lambda number: watch(f"reading partition {number}")
            )
            _check_free_space(
                [each for each in directories if each.digest != digest], stream.tell()
            )
        for each, source in zip(directories, old, strict=True):
            if each.digest != digest:
                watch(f"converting {each.path}")
                stack.callback(_convert(each, source.name, new_identity(), file, digest).close)
        if not lost:
            file.unlink()
        names = [each.name for each in old]
        return Migrated(cluster.header, names, keys, digest, file if lost else None)


def _open(path: Path, stack: ExitStack) -> _Directory:
    if not path.exists():
        raise ConfigurationError(f"{path} does not exist")
    if not (path / "CURRENT").is_file():
        raise ConfigurationError(f"{path} is not the data directory of a node")
    descriptor = os.open(path, os.O_RDONLY)
    stack.callback(os.close, descriptor)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise StoreLocked(f"another kvcli migrate is converting {path}") from None
    DirectoryLock(path, read_only=False).close()  # refuses now what `_convert` would refuse later
    engine = _read_only(path, stack)
    with reading(path):
        format = read_format(engine)
        if format is None:
            raise ConfigurationError(f"{path} is not the data directory of a node")
        if format in (OLD_FORMAT, MIGRATING):
            return _Directory(path, engine, format)
        check_format(engine, path)
        record = read_node(engine, path)
        digest = record.restored.digest if record and record.restored else ""
        return _Directory(path, engine, format, engine.get(layout.MAP) is not None, digest)


def _read_only(path: Path, stack: ExitStack) -> RocksEngine:
    with reading(path):
        return stack.enter_context(closing(RocksEngine(path, read_only=True)))


def _is_done(directories: Sequence[_Directory]) -> bool:
    """Whether there is nothing to convert. Data of a later cluster is never overwritten."""
    old = [each for each in directories if each.format in (OLD_FORMAT, MIGRATING)]
    new = [each for each in directories if each not in old]
    used = [each for each in new if each.is_used or not (each.path / ORIGINAL).is_dir()]
    if old and used:
        raise ConfigurationError(
            f"{used[0].path} has data of this release, but {old[0].path} is not converted: they "
            "belong to different clusters, or one is an old copy"
        )
    for each in used:
        _check_not_run(each.path / ORIGINAL)
    return bool(used)


def _check_not_run(original: Path) -> None:
    """After a return to the old release, the latest writes are in the originals."""
    marks, then = original / "marks", original / _MARKS_THEN
    if marks.is_file() and then.is_file() and marks.read_bytes() != then.read_bytes():
        raise ConfigurationError(
            f"the old release has run on {original} since the migration, and {original.parent} "
            f"lacks its writes: migrate the {ORIGINAL} directories of all nodes, and start the "
            "nodes on those"
        )


def _source(directory: _Directory, stack: ExitStack) -> tuple[Path, RocksEngine]:
    if directory.format == OLD_FORMAT:
        return directory.path, directory.engine
    return directory.path / ORIGINAL, _read_only(directory.path / ORIGINAL, stack)


def _files(path: Path) -> list[Path]:
    return [each for each in path.iterdir() if each.is_file() and each.name != BACKUP]


def _check_free_space(directories: Sequence[_Directory], backup_bytes: int) -> None:
    """Each directory gets all data, twice while RocksDB compacts it. Its write-ahead log is copied,
    and flushed."""
    needed: Counter[int] = Counter()
    for each in directories:
        logs_bytes = sum(log.stat().st_size for log in each.path.glob("*.log"))
        device = each.path.stat().st_dev
        needed[device] += 2 * (backup_bytes + logs_bytes) + RECOVERY_BYTES
        if needed[device] > (free := each.engine.free_bytes()):
            raise DiskFull(
                f"the disk of {each.path} has {free >> 20:,} MiB free, and needs at least "
                f"{needed[device] >> 20:,}: nothing was converted"
            )


def _keep_original(path: Path) -> None:
    """Copy the files durably. A copy from an earlier run is replaced: the node may have run."""
    original = path / ORIGINAL
    if original.exists():
        shutil.rmtree(original)
    original.mkdir(mode=0o700)
    for file in _files(path):
        copy = original / file.name
        if file.suffix != ".sst" or not _link(file, copy):  # RocksDB never changes a table
            shutil.copy2(file, copy)
        with copy.open("rb") as stream:
            os.fsync(stream.fileno())
    if (path / "marks").is_file():
        with (original / _MARKS_THEN).open("wb") as then:
            then.write((path / "marks").read_bytes())
            then.flush()
            os.fsync(then.fileno())
    sync_directory(original)
    sync_directory(path)


def _link(file: Path, link: Path) -> bool:
    try:
        link.hardlink_to(file)
    except OSError:
        return False
    return True


def _convert(
    directory: _Directory, name: str, identity: str, backup: Path, digest: str
) -> DirectoryLock:
    """Return a lock that keeps nodes out until all directories are converted."""
    path = directory.path
    if directory.format == OLD_FORMAT:
        _keep_original(path)
    directory.engine.close()
    with closing(RocksEngine(path)) as engine, backup.open("rb") as stream:
        batch = Batch()
        batch.delete_range(b"\0", layout.END)
        put_format(batch, MIGRATING)
        engine.commit(batch, sync=True)
        engine.compact(b"\0", layout.END)
        (path / "marks").unlink(missing_ok=True)
        Watermarks(path / "marks").close()
        restored = read_partitions(stream, engine, digest, floor_of([identity])).restored_from
        batch = Batch()
        put_node(batch, NodeRecord(name, identity, restored=restored))
        engine.commit(batch, sync=True)
    return DirectoryLock(path, read_only=True)
