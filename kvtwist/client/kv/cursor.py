"""A cursor says which changes a program has seen. The next watch goes on after them."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Final

_FORMAT: Final = 1
_HEAD: Final = Struct(">B8s")
_PARTITION: Final = Struct(">HQ")


class Position:
    """How far a scan or a watch has come.

    :ivar cluster_id: the first half of it; empty before the program knows the cluster.
    :ivar partitions: those that the scan or the watch goes through.
    :ivar revisions: for each of them, the last change that the program has seen.
    """

    def __init__(self) -> None:
        self.cluster_id = b""
        self.partitions: frozenset[int] = frozenset()
        self.revisions: dict[int, int] = {}

    def begin(self, cluster_id: str, partitions: Iterable[int]) -> None:
        """The cluster is known now."""
        self.cluster_id = short_id(cluster_id)
        self.partitions = frozenset(partitions)

    @property
    def is_complete(self) -> bool:
        """Whether there is a revision for each partition."""
        return bool(self.partitions) and self.revisions.keys() >= self.partitions

    @property
    def cursor(self) -> bytes | None:
        """The position as bytes; ``None`` while it is not complete."""
        return self.cursor_of(self.revisions) if self.is_complete else None

    def cursor_of(self, revisions: dict[int, int]) -> bytes:
        """The cursor that it had with these *revisions*."""
        pairs = sorted(revisions.items())
        return _HEAD.pack(_FORMAT, self.cluster_id) + b"".join(
            _PARTITION.pack(number, revision) for number, revision in pairs
        )


def short_id(cluster_id: str) -> bytes:
    """The first half of a cluster's id."""
    return bytes.fromhex(cluster_id[:16])


def cursor_at(cluster_id: str, partition: int, revision: int) -> bytes:
    """The cursor of keys that are in one partition."""
    return _HEAD.pack(_FORMAT, short_id(cluster_id)) + _PARTITION.pack(partition, revision)


def read_cursor(cursor: bytes) -> Position:
    """:raises TypeError, ValueError: when *cursor* comes from no scan or watch."""
    if not isinstance(cursor, bytes):
        raise TypeError(f"a cursor must be bytes, not {type(cursor).__name__}")
    pairs = cursor[_HEAD.size :]
    if cursor[:1] != bytes((_FORMAT,)) or not pairs or len(pairs) % _PARTITION.size:
        raise ValueError("this is no cursor: use the `cursor` of a scan or a watch")
    position = Position()
    _, position.cluster_id = _HEAD.unpack_from(cursor)
    position.revisions = dict(_PARTITION.iter_unpack(pairs))
    position.partitions = frozenset(position.revisions)
    return position
