"""A storage engine without a disk, for clusters in memory and for tests."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice

from kvtwist.core.state.sorted_map import SortedMap, SortedMapView
from kvtwist.storage.engine import Batch, EngineView, Kind


class MemoryView:
    """The content of a `MemoryEngine` at one moment."""

    def __init__(self, content: SortedMapView[bytes]) -> None:
        self._content = content

    def get(self, key: bytes) -> bytes | None:
        return next((value for _, value in self.scan(key, key + b"\0")), None)

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._content.items(start, end, reverse)


class MemoryEngine:
    """`kvtwist.storage.engine.Engine` with a sorted map in memory."""

    def __init__(self) -> None:
        self._content: SortedMap[bytes] = SortedMap()
        self.waited_seconds = 0.0

    def get(self, key: bytes) -> bytes | None:
        return self._content.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def get_cached(self, key: bytes) -> bytes | None:
        return self._content.get(key)

    def scan(
        self, start: bytes, end: bytes, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        return self._content.freeze().items(start, end, reverse)

    def scan_uncached(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return self.scan(start, end)

    def first_keys(
        self, start: bytes, end: bytes, count: int, tombstones_max: int
    ) -> tuple[list[bytes], bool]:
        keys = [key for key, _ in islice(self.scan(start, end), count)]
        return keys, len(keys) < count

    def commit(self, batch: Batch, *, sync: bool) -> None:
        content = self._content
        for kind, key, value in batch.operations:
            if kind is Kind.PUT:
                content.put(key, value)
            elif kind is Kind.DELETE:
                if content.get(key) is not None:
                    content.remove(key)
            else:
                for each in [each for each, _ in content.items(key, value)]:
                    content.remove(each)

    def view(self, *ends: bytes) -> AbstractContextManager[EngineView]:
        return nullcontext(MemoryView(self._content.freeze()))

    def reopen(self) -> None:
        """There is no disk that can be full."""

    def lost_files(self) -> str:
        """There are no files."""
        return ""

    def size_bytes(self) -> int:
        return sum(len(key) + len(value) for key, value in self._content.items())

    def free_bytes(self) -> int:
        """There is no disk."""
        return 0

    def resize_cache(self, size_bytes: int) -> None:
        """There is no cache."""

    def capacity_bytes(self) -> int:
        """There is no disk."""
        return 0

    def compact(self, start: bytes, end: bytes) -> None:
        """Nothing to do."""

    def close(self) -> None:
        """Nothing to do."""
