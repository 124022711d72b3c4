"""Checks that the files of an open database are those that a restart would find.

Writes and syncs to a deleted file succeed, so no commit notices the loss. RocksDB deletes files
too, at any time. So a file counts as lost only if RocksDB needs it before and after the check.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final, NamedTuple

from kvtwist.storage import lock

_TAIL_BYTES: Final = 64
_LOG: Final = re.compile(r"([0-9]{6}|[1-9][0-9]{6,})\.log")


class Needed(NamedTuple):
    """The files that RocksDB needs at one moment.

    :ivar first_log: write-ahead logs with lower numbers are obsolete.
    """

    tables: Collection[str]
    first_log: int


class _Seen(NamedTuple):
    inode: int
    offset: int
    tail: bytes


class LiveFiles:
    """The files of a database, from one opening until it is closed.

    :param lock_descriptor: of the directory's lock, which identifies the directory.

    :ivar is_appending: whether there is a write-ahead log that only grows. After a failed write,
        RocksDB may truncate it.
    """

    def __init__(self, directory: Path, lock_descriptor: int) -> None:
        self._directory = directory
        self._lock_descriptor = lock_descriptor
        self._seen: dict[str, _Seen] = {}
        self._manifest = ""
        self.is_appending = True

    def loss(self, needed: Callable[[], Needed]) -> str:
        """Say which file is lost; empty if none is.

        :raises OSError: that is unknown.
        """
        try:
            # This comes first, because it works without a free file descriptor.
            found = os.stat(self._directory / lock.NAME)
            if not os.path.samestat(found, os.fstat(self._lock_descriptor)):
                return f"the file {lock.NAME} was replaced"
            return self._lost_manifest() or self._lost_data(needed)
        except (FileNotFoundError, NotADirectoryError) as error:
            return f"the file {Path(error.filename).name} is missing"

    def _current(self) -> str:
        return (self._directory / "CURRENT").read_text(errors="replace").strip()

    def _lost_manifest(self) -> str:
        name, earlier = self._current(), self._manifest
        if not name.startswith("MANIFEST-") or (len(name), name) < (len(earlier), earlier):
            return "the file CURRENT was replaced"
        self._manifest = name
        change = self._change(name, only_grows=False)
        return change if change and name == self._current() else ""

    def _lost_data(self, needed: Callable[[], Needed]) -> str:
        before = needed()
        names = {*os.listdir(self._directory)}
        logs = {int(name[:-4]): name for name in (*names, *self._seen) if _LOG.fullmatch(name)}
        changes = {number: self._change(name, self.is_appending) for number, name in logs.items()}
        after = needed()
        for number, change in changes.items():
            if number < after.first_log:
                self._seen.pop(logs[number], None)
            elif change:
                return change
        if self.is_appending and max(logs, default=-1) < before.first_log == after.first_log:
            return "the write-ahead log is missing"
        missing = {*before.tables}.intersection(after.tables) - names
        return f"the file {min(missing)} is missing" if missing else ""

    def _change(self, name: str, only_grows: bool) -> str:
        """Compare a file that RocksDB writes with what the last check saw of it."""
        try:
            descriptor = os.open(self._directory / name, os.O_RDONLY | os.O_NONBLOCK)
        except FileNotFoundError:
            return f"the file {name} is missing"
        try:
            found = os.fstat(descriptor)
            if seen := self._seen.get(name):
                if seen.inode != found.st_ino:
                    return f"the file {name} was replaced"
                if only_grows and os.pread(descriptor, len(seen.tail), seen.offset) != seen.tail:
                    return f"the file {name} was overwritten"
            offset = max(0, found.st_size - _TAIL_BYTES)
            # Zeros may be space that is allocated, and written later.
            tail = os.pread(descriptor, _TAIL_BYTES, offset).rstrip(b"\0")
            self._seen[name] = _Seen(found.st_ino, offset, tail)
        finally:
            os.close(descriptor)
        return ""
