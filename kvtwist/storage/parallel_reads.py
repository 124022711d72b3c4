"""Keeps several reads in flight on a slow disk, because RocksDB reads a list of keys one by one.

Threads cost more than they save while the files are in the page cache. So a list is read by one
thread and timed. If it was slow, the next `PARALLEL_LISTS` are divided among `THREADS` threads.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from time import monotonic
from typing import Final, TypeAlias

THREADS: Final = 8
PARALLEL_LISTS: Final = 100
SLOW_SECONDS: Final = 0.0004
"""A slow list takes at least so long for each key."""
WAITS_MIN: Final = 4
"""Fewer waits can be those for the GIL, which take long too."""

Read: TypeAlias = Callable[[Sequence[bytes]], list[bytes | None]]


class ParallelReads:
    """The threads that read for one database. They start when they are first needed."""

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(THREADS, "kvtwist-reader")
        self._lists_left = 0

    def run(self, read: Read, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return ``read(keys)``. Nothing is being read any more when this returns or raises."""
        if len(keys) < 2:
            return read(keys)
        if self._lists_left > 0:
            self._lists_left -= 1
            return self._divide(read, keys)
        waits, began = _wait_count(), monotonic()
        values = read(keys)
        is_slow = monotonic() - began >= len(keys) * SLOW_SECONDS
        if is_slow and _wait_count() - waits >= max(WAITS_MIN, len(keys) // 2):
            self._lists_left = PARALLEL_LISTS
        return values

    def _divide(self, read: Read, keys: Sequence[bytes]) -> list[bytes | None]:
        size = -(-len(keys) // THREADS)
        starts = range(0, len(keys), size)
        try:
            parts = [self._threads.submit(read, keys[at : at + size]) for at in starts]
        except RuntimeError:  # the process may start no more threads, or is ending
            self.close()
            return read(keys)
        wait(parts)
        return [value for part in parts for value in part.result()]

    def close(self) -> None:
        """End the threads. Later lists are read by their caller."""
        self._threads.shutdown(cancel_futures=True)


def _wait_count() -> int:
    """Return how often this thread has blocked. Only Linux tells that."""
    count = 0
    if sys.platform == "linux":
        import resource

        count = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
    return count
