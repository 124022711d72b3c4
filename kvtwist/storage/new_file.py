"""Files that appear whole and durable, or not at all (S4)."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from kvtwist.errors import ConfigurationError
from kvtwist.storage.sync import sync, sync_directory


@contextmanager
def new_file(path: Path, *, overwrite: bool) -> Iterator[BinaryIO]:
    """Write a file that appears when the context ends without an exception.

    :raises ConfigurationError: the file exists and must not be overwritten, or another backup
        writes it.
    :raises OSError: the file cannot be written.
    """
    _check_place(path, overwrite)
    part = path.with_name(f"{path.name}.part")
    remove_abandoned(part)
    with _locked(part, os.O_CREAT | os.O_EXCL) as stream:
        try:
            yield stream
            stream.flush()
            sync(stream.fileno())
            _check_place(path, overwrite)
            part.replace(path)
        except BaseException:
            part.unlink(missing_ok=True)
            raise
    sync_directory(path.parent)


def remove_abandoned(part: Path) -> None:
    """Remove what a killed writer has left.

    :raises ConfigurationError: its writer is alive.
    """
    with suppress(FileNotFoundError), _locked(part, os.O_NOFOLLOW | os.O_NONBLOCK):
        part.unlink()


@contextmanager
def _locked(part: Path, flags: int) -> Iterator[BinaryIO]:
    """Only the holder of the lock may rename or remove *part*."""
    is_taken = ConfigurationError(f"another backup is writing {part}: wait, or use another name")
    try:
        descriptor = os.open(part, flags | os.O_WRONLY, 0o600)
    except FileExistsError:
        raise is_taken from None
    with open(descriptor, "wb") as stream:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_ours = os.path.samestat(os.fstat(descriptor), part.lstat())
        except BlockingIOError, FileNotFoundError:
            is_ours = False
        if not is_ours:
            raise is_taken
        yield stream


def _check_place(path: Path, overwrite: bool) -> None:
    if path.is_dir():
        raise ConfigurationError(f"{path} is a directory: use the name of a file")
    if path.exists() and not path.is_file():
        raise ConfigurationError(
            f"{path} is a device or a pipe: use the name of a file, or redirect `kvcli backup -`"
        )
    if not overwrite and os.path.lexists(path):
        raise ConfigurationError(f"{path} exists: use another name, or --force to overwrite it")
