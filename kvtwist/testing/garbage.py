"""Holds off garbage collection while there are simulated processes.

A process that was killed leaves unfinished coroutines. The garbage collector would end them, which
runs their ``finally`` blocks. This would happen at moments that depend on everything else in the
real process, so one seed would not give one run.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager

from twisted.internet.defer import DebugInfo

PASSES_MAX = 16
"""Other threads may keep making garbage."""


class _Holds:
    """How many contexts hold off the collection now, and whether it was enabled before."""

    count = 0
    was_enabled = True


def collect_quietly() -> None:
    """Until nothing changes: the end of a coroutine can keep others for one more collection."""
    report, DebugInfo.__del__ = DebugInfo.__del__, lambda self: None  # type: ignore[method-assign]
    try:
        for _ in range(PASSES_MAX):
            before = len(gc.get_objects())
            if not gc.collect() and len(gc.get_objects()) == before:
                return
    finally:
        DebugInfo.__del__ = report  # type: ignore[method-assign]


@contextmanager
def uncollected() -> Iterator[None]:
    """A context without garbage collection. At its end, everything from within is collected.

    Unhandled errors of killed processes are no mistakes, so they are not logged.
    """
    if not _Holds.count:
        _Holds.was_enabled = gc.isenabled()
        gc.disable()
        gc.freeze()  # so that the collections at the end look only at new objects
    _Holds.count += 1
    try:
        yield
    finally:
        _Holds.count -= 1
        if not _Holds.count:
            collect_quietly()
            gc.unfreeze()
            if _Holds.was_enabled:
                gc.enable()
