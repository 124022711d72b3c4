"""Syncs that reach the medium.

On macOS ``fsync`` only hands the data to the drive, which may cache and reorder it. ``F_FULLFSYNC``
also flushes the drive's cache, with everything that was synced on that drive before.
"""

from __future__ import annotations

import errno
import os
import sys
from pathlib import Path

_UNSUPPORTED = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)


def sync(descriptor: int) -> None:
    """Make a file or directory durable, with its metadata."""
    os.fsync(descriptor)
    flush_drive(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content and the size of a file durable."""
    if sys.platform == "linux":
        os.fdatasync(descriptor)
    else:
        sync(descriptor)


def flush_drive(descriptor: int) -> None:
    """Flush the cache of the drive with this file, where ``fsync`` does not.

    Does nothing on a file system that cannot, such as some network shares.
    """
    if sys.platform == "darwin":
        import fcntl

        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise


def sync_directory(path: Path) -> None:
    """Make all files durable that were created, renamed or removed in *path*."""
    directory = os.open(path, os.O_RDONLY)
    try:
        sync(directory)
    finally:
        os.close(directory)
