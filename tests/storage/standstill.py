"""While a thread waits for the disk, counts the steps of a process that no GIL can stop, and those
of them that the main thread has followed. A busy machine slows both, but not equally.

``python -m tests.storage.standstill commit|get DIRECTORY`` prints both numbers for each commit (or
read), as JSON. Run it under a program that makes the disk slow.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from kvtwist.storage.engine import Batch
from kvtwist.storage.rocks import RocksEngine

TIMES = 2
STEP_SECONDS = 0.001
STEPS_MIN = 100
"""A call has waited for the disk (X1) if the other process took so many steps meanwhile."""
GAP_STEPS_MAX = 10
"""A thread that misses more steps in a row stands still."""
_PACER = f"import os, time\nwhile True: os.write(1, b'.'); time.sleep({STEP_SECONDS})"


def committing(engine: RocksEngine, number: int, size_bytes: int) -> None:
    """Commit this many random bytes, with sync."""
    batch = Batch()
    batch.put(b"%d" % number, os.urandom(size_bytes))
    engine.commit(batch, sync=True)


def getting(engine: RocksEngine, number: int) -> None:
    """Read the value that was committed under *number*."""
    assert engine.get(b"%d" % number) is not None


def steps_during(act: Callable[[int], None], times: int) -> list[tuple[int, int]]:
    """Call *act* several times on a thread. Return for each call the steps that this thread has
    followed, and all steps."""
    steps, taken = 0, []
    with tempfile.TemporaryFile() as marks:

        def paced() -> int:
            return os.fstat(marks.fileno()).st_size

        def work() -> None:
            for number in range(times):
                before, paced_before = steps, paced()
                act(number)
                taken.append((steps - before, paced() - paced_before))

        with subprocess.Popen((sys.executable, "-S", "-c", _PACER), stdout=marks) as pacer:
            try:
                while not paced() and pacer.poll() is None:
                    time.sleep(STEP_SECONDS)
                thread = threading.Thread(target=work)
                seen = paced()
                thread.start()
                while thread.is_alive():
                    time.sleep(STEP_SECONDS)
                    last, seen = seen, paced()
                    steps += min(seen - last, GAP_STEPS_MAX)
            finally:
                pacer.kill()
    assert len(taken) == times
    return taken


def kept_pace(taken: list[tuple[int, int]]) -> list[bool]:
    """For each call that has waited: whether this thread followed half of the other's steps."""
    return [2 * steps > paced for steps, paced in taken if paced >= STEPS_MIN]


def main() -> None:
    """The store is not closed at the end, because that would sync once more."""
    what, engine = sys.argv[1], RocksEngine(Path(sys.argv[2]))

    def act(number: int) -> None:
        if what == "get":
            getting(engine, number)
        else:
            committing(engine, number, 100)

    print(json.dumps(steps_during(act, TIMES)), flush=True)
    os._exit(0)


if __name__ == "__main__":
    main()
