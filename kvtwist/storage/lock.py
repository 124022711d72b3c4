"""The lock of a data directory: only one process writes there, and no other user can.

The directory has everything that a node knows about itself. A user who can change it could exchange
the whole store, or add a link that makes the node overwrite another file. Root and the
groups of this process are trusted: volumes belong to them, as after Kubernetes' ``fsGroup``.
"""

from __future__ import annotations

import fcntl
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import IO

from kvtwist.errors import ConfigurationError, StoreLocked

NAME = "lock"
"""The first file that a node creates in its directory. It has the process id of the writer."""
_OF_THE_VOLUME = "lost+found"


class DirectoryLock:
    """Keeps other processes out of a data directory until it is closed.

    :param read_only: change nothing, and let other processes read too. Otherwise the directory is
        created if it is missing, and closed to other users if it is ours.
    :raises StoreLocked: another process has the lock.
    :raises ConfigurationError: it is a file, it has other files than a node's, or other users can
        write there.
    :raises OSError: the directory cannot be used.
    """

    def __init__(self, directory: Path, *, read_only: bool) -> None:
        if not read_only:
            _make(directory)
            check_users(directory)
            _check_is_ours(directory)
        _check_entries(directory)
        if not read_only and directory.stat().st_uid == os.geteuid():
            directory.chmod(0o700)
        self._read_only = read_only
        self._file = _open_locked(directory, read_only)
        if not read_only:
            self._file.truncate(0)
            self._file.write(f"{os.getpid()}\n")  # `cat` of several must not join the numbers
            self._file.flush()

    def fileno(self) -> int:
        return self._file.fileno()

    def close(self) -> None:
        if not self._read_only and not self._file.closed:
            self._file.truncate(0)
        self._file.close()


def _make(directory: Path) -> None:
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError:
        raise ConfigurationError(
            f"{directory} is a file, not a directory: use another name, or remove the file"
        ) from None


def check_users(directory: Path) -> None:
    """:raises ConfigurationError: another user can write in *directory*."""
    status, me = directory.stat(), os.geteuid()
    is_our_group = status.st_gid in (os.getegid(), *os.getgroups())
    is_volume = status.st_uid == 0 and is_our_group and status.st_mode & 0o070 == 0o070
    if status.st_uid != me and not is_volume:
        remedy = "start it as that user, or use another directory"
        if status.st_uid == 0:
            remedy = (
                f"run chown -R {me} {directory}, or give one of this user's groups write access"
            )
        raise ConfigurationError(
            f"{directory} belongs to user {status.st_uid}, but this process runs as user {me}: "
            f"{remedy}"
        )
    if status.st_mode & (0o002 if is_our_group else 0o022):
        remedy = f"chmod {700 if status.st_uid == me else 770} {directory}"
        who = "all" if status.st_mode & 0o002 else f"group {status.st_gid}, which is not ours"
        raise ConfigurationError(
            f"other users can write in {directory} ({who}): check that they have changed nothing, "
            f"then run: {remedy}"
        )


def names_in(directory: Path) -> set[str]:
    """The entries of *directory*, without those of an empty volume."""
    return {*os.listdir(directory)} - {_OF_THE_VOLUME}


def _check_is_ours(directory: Path) -> None:
    """Refuse a directory with foreign files. A killed first start left the lock file and any number
    of RocksDB's files; that is no error."""
    names = names_in(directory)
    # An unfinished restore has a subdirectory, and lacks the lock file so that no node starts.
    has_only_files = all((directory / name).is_file() for name in names)
    if "CURRENT" in names and NAME not in names and has_only_files:
        raise ConfigurationError(
            f"{directory} has files in it from RocksDB, but no lock file: if it is this node's "
            f"data directory, run: touch {directory / NAME}"
        )
    if names and NAME not in names:
        raise ConfigurationError(
            f"{directory} has files in it, but no node's data: use an empty directory, or a new one"
        )


def _check_entries(directory: Path) -> None:
    """Refuse links, because RocksDB would write through them. Refuse named pipes and devices,
    because opening them could take for ever."""
    for entry in os.scandir(directory):
        try:
            mode = entry.stat(follow_symlinks=False).st_mode
        except FileNotFoundError:
            continue  # a running node removes files at any time
        if stat.S_ISLNK(mode):
            raise ConfigurationError(
                f"{entry.path} is a link, and nodes create no links: remove it"
            )
        if not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
            raise ConfigurationError(f"{entry.path} is not a regular file: remove it")


def _open_locked(directory: Path, read_only: bool) -> IO[str]:
    access, mode, kind = (
        (os.O_RDONLY, "r", fcntl.LOCK_SH) if read_only else (os.O_RDWR, "r+", fcntl.LOCK_EX)
    )
    descriptor = os.open(directory / NAME, access | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    file = os.fdopen(descriptor, mode)
    try:
        fcntl.flock(file, kind | fcntl.LOCK_NB)
    except OSError as error:
        with file:
            holder = _holder(file)
        raise StoreLocked(
            f"{directory} is in use by another process{holder}: "
            "stop that process, or use another directory"
        ) from error
    return file


def _holder(file: IO[str]) -> str:
    """Describe the process that has the lock. If a reader has it, the file may still name a writer
    that was killed before."""
    with suppress(OSError):
        fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return ", which reads it"
    number = file.read(20).strip()
    return f" (process {number})" if number.isdigit() else ""
