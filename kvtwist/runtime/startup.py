"""Keeps the garbage collector away from a program's imports.

They make many objects that live as long as the process, and almost no garbage. To look at these
again and again, and at the exit, would take a fifth of the time of a short command.

`end_imports` is for programs only: `importing` alone leaves the collector as it was.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

_OBJECTS_MAX = 1_000_000
"""Several times what the imports make. It bounds the garbage of work that begins without
`end_imports`."""

_usual_thresholds: list[tuple[int, int, int]] = []


@contextmanager
def importing() -> Iterator[None]:
    """Collect no garbage until the end of this context, or until `end_imports`."""
    _usual_thresholds.append(gc.get_threshold())
    gc.set_threshold(_OBJECTS_MAX)
    try:
        yield
    finally:
        _collect_as_usual()


def end_imports() -> None:
    """Collect again, but only what is made from now on. Does nothing outside of `importing`."""
    if _usual_thresholds:
        gc.freeze()
        _collect_as_usual()


def _collect_as_usual() -> None:
    while _usual_thresholds:
        gc.set_threshold(*_usual_thresholds.pop())
