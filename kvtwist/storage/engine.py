"""The interface of a storage engine: an ordered map of bytes, changed by atomic batches.

`kvtwist.testing.memory_engine` and `kvtwist.storage.rocks` implement it, and pass the same tests.

Every method except `Engine.get_cached` may wait for the disk. Any thread may call them, but only
one thread at a time may call `Engine.commit`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from enum import Enum
from typing import Any, Final, Protocol

BLOCK_CACHE_BYTES: Final = 64 << 20
"""Before `Engine.resize_cache`."""


class Kind(Enum):
    """The kinds of operations in a batch."""

    PUT = 1
    DELETE = 2
    DELETE_RANGE = 3


_PUT: Final = Kind.PUT  # a global is faster to look up than a member of an enum
_DELETE: Final = Kind.DELETE


class Batch:
    """Changes that are applied together or not at all, in the order in which they were added.

    :ivar operations: for each its kind, its key, and the value or the end of the range.
    :ivar size_bytes: the size of all keys and values.
    :ivar deletes_range: whether one of the operations does.
    """

    __slots__ = ("deletes_range", "operations", "size_bytes")

    def __init__(self) -> None:
        self.operations: list[tuple[Kind, bytes, bytes]] = []
        self.size_bytes = 0
        self.deletes_range = False

    def put(self, key: bytes, value: bytes) -> None:
        self.operations.append((_PUT, key, value))
        self.size_bytes += len(key) + len(value)

    def delete(self, key: bytes) -> None:
        """A missing key is no error."""
        self.operations.append((_DELETE, key, b""))
        self.size_bytes += len(key)

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Delete all keys from *start* up to, but not including, *end*."""
        if start < end:
            self.operations.append((Kind.DELETE_RANGE, start, end))
            self.size_bytes += len(start) + len(end)
            self.deletes_range = True

    def extend(self, other: Batch) -> None:
        self.operations += other.operations
        self.size_bytes += other.size_bytes
        self.deletes_range = self.deletes_range or other.deletes_range

    def copy_to(self, other: Any) -> None:
        """Repeat the operations on an engine's own batch, which has the same three methods."""
        put = other.put  # the most frequent one
        for kind, key, value in self.operations:
            if kind is _PUT:
                put(key, value)
            elif kind is _DELETE:
                other.delete(key)
            else:
                other.delete_range(key, value)

    def __bool__(self) -> bool:
        return bool(self.operations)


class NotCached:
    """The answer of `Engine.get_cached` when only the disk can tell."""


NOT_CACHED: Final = NotCached()


class EngineView(Protocol):
    """The content at one moment. Later commits do not change it.

    A view pins disk space, so close it soon (S5). It allows one scan at a time: another `get` or
    `scan` ends the current scan. `Engine.reopen` and `Engine.close` end the view; after that it
    raises `StoreFailed`.
    """

    def get(self, key: bytes) -> bytes | None: ...

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield keys and values from *start* up to, but not including, *end*, in byte order or
        its reverse."""


class Engine(EngineView, Protocol):
    """A storage engine. Its own `get` and `scan` show the latest commit.

    Every problem with the disk is raised as a `kvtwist.errors.StorageError`.

    :ivar waited_seconds: how long `get_many` and closed views have waited for the disk so far. It
        is exact only if one thread reads.
    """

    waited_seconds: float

    def get_cached(self, key: bytes) -> bytes | NotCached | None:
        """Return the value if it is in memory, otherwise `NOT_CACHED`. Never waits for the disk."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the values in the order of *keys*."""

    def scan_uncached(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, but what it reads displaces nothing from the cache."""

    def first_keys(
        self, start: bytes, end: bytes, count: int, tombstones_max: int
    ) -> tuple[list[bytes], bool]:
        """Return up to *count* keys of a `scan`, and whether it has reached *end* with fewer.

        :param tombstones_max: it may stop early after so many deleted keys in a row; 0 for never.
        """

    def commit(self, batch: Batch, *, sync: bool) -> None:
        """Apply *batch*. With *sync*, return only when this and all earlier commits are on the
        disk.

        Other threads may read the changes before they are durable, and also after a failure. So a
        read value is not necessarily durable.

        :raises DiskFull: the disk is full. Only `reopen` shows whether the batch was applied.
        :raises StoreFailed: any other error. The engine must not be used again (S1).
        """

    def view(self, *ends: bytes) -> AbstractContextManager[EngineView]:
        """Return a view of the current content. It ends with the context.

        :param ends: where its scans will end. Other scans work too, but at their end they step over
            all deleted keys up to the next live one, which can hold the GIL for long.
        """

    def reopen(self) -> None:
        """Open the database again after the disk was full (S8). Until it returns, call only
        `get_cached`.

        :raises DiskFull: the disk is still full. Reading works again.
        :raises StorageError: the database cannot be opened.
        """

    def lost_files(self) -> str:
        """Say why a restart would not find what is committed now; empty if it would.

        :raises StorageError: that is unknown.
        """

    def size_bytes(self) -> int:
        """Return roughly how much space the database uses."""

    def free_bytes(self) -> int:
        """Return how much space the disk has for this process."""

    def resize_cache(self, size_bytes: int) -> None:
        """Let the cache of what was read from the disk have this size."""

    def capacity_bytes(self) -> int:
        """Return the size of the disk; 0 if it is unknown."""

    def compact(self, start: bytes, end: bytes) -> None:
        """Free the space of deleted keys in this range. Commits and reads go on meanwhile.
        `reopen` and `close` may be called, and cut it short."""

    def close(self) -> None:
        """Close the database. Synced commits are there at the next start."""
