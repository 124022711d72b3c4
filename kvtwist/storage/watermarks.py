"""Watermarks: a small file beside the store that says how far this node has been.

A disk may be rolled back, cloned, or quietly recovered to an earlier state. Then a replica has
forgotten votes and entries that other replicas rely on. So the file ``marks`` records the term, the
vote and the committed index of each replica, how often the node was started, and the epoch of its
map. A store that is behind its watermarks must not be used (S7).

The map may give the node another replica of the same group. That replica begins with an empty log.
So a watermark names its replica, and counts only for that one.

The file is a sequence of records, each with a checksum. The node appends to it and syncs it, and
rewrites it at each start. A crash can cut off the last record; any other error is damage.
"""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Mapping
from io import BufferedWriter
from pathlib import Path
from typing import NamedTuple
from zlib import crc32

from kvtwist.errors import DiskFull, StoreDamaged, StoreFailed
from kvtwist.storage.sync import sync, sync_data

_RECORD = struct.Struct(">QQQQQ")
_CHECKSUM = struct.Struct(">I")
_RECORD_BYTES = _RECORD.size + _CHECKSUM.size
_MAGIC = b"kvtwist marks 2\n"


class Watermark(NamedTuple):
    """How far a replica of one group has been.

    :ivar replica: the id of the replica.
    :ivar committed: entries up to this index were committed, and durable here. Later entries do not
        count: a new leader may remove them, and then a shorter log is correct.
    """

    replica: int = 0
    term: int = 0
    vote: int = 0
    committed: int = 0


class Watermarks:
    """The file of watermarks.

    :param path: created if it is missing.
    :raises StoreDamaged: the file is damaged.
    :raises StoreFailed: the file cannot be opened or written.

    :ivar known: the latest watermark of each group.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        try:
            self.known: dict[int, Watermark] = read_watermarks(path) if path.exists() else {}
            self._file = self._rewrite()
        except OSError as error:
            raise StoreFailed(f"{path}: {error.strerror}") from error

    def raise_to(self, marks: Mapping[int, Watermark]) -> None:
        """Write *marks* and sync them; this may wait for the disk.

        :raises DiskFull: there is no space.
        :raises StoreFailed: any other error. No message may be sent that relies on *marks*.
        """
        try:
            self._file.write(b"".join(_record(*each) for each in marks.items()))
            self._file.flush()
            sync_data(self._file.fileno())
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise DiskFull(f"the disk is full: {self._path.name} cannot be written") from error
            raise StoreFailed(f"{self._path.name}: {error.strerror}") from error
        self.known.update(marks)

    def reopen(self) -> None:
        """Rewrite the file after the disk was full, because its last record may be incomplete.

        :raises StorageError: the file cannot be written.
        """
        self._file.close()
        try:
            self._file = self._rewrite()
        except OSError as error:
            raise StoreFailed(f"{self._path.name}: {error.strerror}") from error

    def close(self) -> None:
        self._file.close()

    def _rewrite(self) -> BufferedWriter:
        """Write a new file with one record for each group, and open it."""
        fresh = self._path.with_suffix(".new")
        with open(os.open(fresh, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, 0o600), "wb") as file:
            file.write(_MAGIC + b"".join(_record(*each) for each in self.known.items()))
            file.flush()
            sync(file.fileno())
        fresh.replace(self._path)
        # Without a sync of the directory, a crash could lose the new name (S4).
        directory = os.open(self._path.parent, os.O_RDONLY)
        try:
            sync(directory)
        finally:
            os.close(directory)
        return self._path.open("ab")


def groups_behind(known: Mapping[int, Watermark], stored: Mapping[int, Watermark]) -> list[int]:
    """Return the groups whose replicas have forgotten something, according to *known*.

    :param stored: what the store has of each replica that the map gives to this node. Here
        ``committed`` is the index of the last entry.
    """
    return [
        group for group, each in stored.items() if _is_behind(each, known.get(group, Watermark()))
    ]


def _is_behind(stored: Watermark, mark: Watermark) -> bool:
    if stored.replica != mark.replica:
        return False
    if stored.term == mark.term and mark.vote not in (0, stored.vote):
        return True
    return stored.term < mark.term or stored.committed < mark.committed


def _record(group: int, mark: Watermark) -> bytes:
    packed = _RECORD.pack(group, *mark)
    return packed + _CHECKSUM.pack(crc32(packed))


def read_watermarks(path: Path) -> dict[int, Watermark]:
    """Return the latest watermark of each group in the file.

    :raises StoreDamaged: the file is damaged.
    :raises OSError: the file cannot be read.
    """
    data = path.read_bytes()
    if not data.startswith(_MAGIC):
        raise StoreDamaged(f"{path} is not a file of watermarks, or a later release wrote it")
    known: dict[int, Watermark] = {}
    for at in range(len(_MAGIC), len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
        packed = data[at : at + _RECORD.size]
        (checksum,) = _CHECKSUM.unpack_from(data, at + _RECORD.size)
        if checksum != crc32(packed):
            if at + _RECORD_BYTES == len(data):
                break
            raise StoreDamaged(f"{path} is damaged at byte {at}")
        group, *mark = _RECORD.unpack(packed)
        known[group] = Watermark(*mark)
    return known
