"""The times at which handlers start, in shared memory, so that noting one costs no request."""

from __future__ import annotations

import mmap
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path

JOBS_MAX = 200_000
VALUE_BYTES = 100
GO = 0
"""Workers begin when this element is set. The numbers of jobs count from 1."""
COMPUTE_SECONDS = -1
"""This element has the CPU time that each handler spends in Python code."""
READY = "the worker is ready"


def open_starts(directory: Path) -> memoryview[float]:
    """Return the `time.monotonic` of each job's start, or 0. Workers run in *directory*."""
    with (directory / "starts").open("a+b") as file:
        file.truncate(8 * JOBS_MAX)
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


@cache
def _starts() -> memoryview[float]:
    return open_starts(Path.cwd())


def value_of(number: int) -> str:
    return f"{number:0{VALUE_BYTES}}"


def note_start(value: str | bytes) -> None:
    """The handler of all jobs."""
    _starts()[int(value)] = time.monotonic()
    if seconds := _starts()[COMPUTE_SECONDS]:
        end_seconds = time.thread_time() + seconds
        while time.thread_time() < end_seconds:
            sum(range(1000))


def wait_for_go() -> None:
    """Keep a worker's imports out of the measurement."""
    if not _starts()[GO]:
        print(READY, flush=True)
        holds_within(120, lambda: _starts()[GO])


def holds_within(seconds: float, holds: Callable[[], object], pause_seconds: float = 0.01) -> bool:
    end_seconds = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > end_seconds:
            return False
        time.sleep(pause_seconds)
    return True
