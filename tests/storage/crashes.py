"""Kills processes that write to a store, and checks the store afterwards.

``python -m tests.storage.crashes [KILLS]`` kills 200 times by default, and prints how many batches
were acknowledged.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from kvtwist.core.cluster.groups import META
from kvtwist.core.raft import Entry, EntryKind
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.scan import ScanRange
from kvtwist.core.state.snapshot import restore
from kvtwist.storage import logs
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.offline.check import check
from kvtwist.storage.rocks import RocksEngine
from kvtwist.storage.snapshots import read_snapshot
from tests.storage.writer import IDENTITY, NAME, PARTITIONS, operations, place

CHECKOUT = Path(__file__).resolve().parents[2]
LINES_MAX = 600
SECONDS_MAX = 600.0
"""A writer that takes longer is killed, so that a test fails and does not hang."""

KILLS_PER_STORE = 10


class Child:
    """A process that writes.

    :ivar said: the numbers of batches by their reported results.
    """

    def __init__(self, path: Path, first: int, *options: str, under: Sequence[str] = ()) -> None:
        program = (sys.executable, "-m", "tests.storage.writer", str(path), str(first), *options)
        self._process = subprocess.Popen(
            (*under, *program), cwd=CHECKOUT, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )
        self.said: dict[str, list[int]] = {
            what: [] for what in ("done", "unknown", "refused", "read", "begun")
        }
        self.failure = ""
        self._watchdog = threading.Timer(SECONDS_MAX, self._kill)
        self._watchdog.daemon = True
        self._watchdog.start()

    def listen(self, lines: int | None = None, until: str = "") -> bool:
        """Read this many lines, or until one begins with *until*. Return ``False`` if the output
        ends before."""
        assert self._process.stdout is not None
        while lines is None or lines > 0:
            line = self._process.stdout.readline().decode()
            if not line.endswith("\n"):
                return False
            what, _, rest = line.strip().partition(" ")
            if what == "failed":
                self.failure = rest
            else:
                self.said[what].append(int(rest or 0))
            if until and what == until:
                return True
            lines = None if lines is None else lines - 1
        return True

    def kill(self) -> int:
        """Kill the process, read its remaining output, and check how it ended."""
        self._kill()
        return self.ended()

    def _kill(self) -> None:
        """Kill the writer itself. If only ``strace`` were killed, the writer would continue."""
        for pid in self.said["begun"] or [self._process.pid]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def ended(self) -> int:
        """Wait until the process ends by itself, and read its remaining output."""
        self.listen()
        _, errors = self._process.communicate()
        self._watchdog.cancel()
        assert b"Traceback" not in errors and b"Unhandled" not in errors, errors.decode()
        return self._process.returncode


def survey(path: Path, done: set[int], refused: set[int]) -> tuple[set[int], list[str]]:
    """Return the batches that a store has, and all problems."""
    problems = [str(problem) for problem in check(path).problems]
    directory = DataDirectory(path, RocksEngine, NAME, IDENTITY)
    try:
        found: set[int] = set()
        restored = {}
        groups = [place(number) for number in range(PARTITIONS)]
        for group in groups:
            numbers, group_problems = _survey_group(directory, group)
            found |= numbers
            problems += group_problems
            state = logs.load(directory.engine, group, 0)
            assert state is not None
            restored[group] = 1, state
        meta = logs.load(directory.engine, META, 0)
        assert meta is not None
        directory.check_watermarks(restored | {META: (1, meta)})
    finally:
        directory.close()
    if lost := sorted(done - found):
        problems.append(f"{len(lost)} acknowledged batches are lost: {lost[:10]}")
    if extra := sorted(refused & found):
        problems.append(f"there are batches that were refused: {extra[:10]}")
    return found, problems


def _survey_group(directory: DataDirectory, group: int) -> tuple[set[int], list[str]]:
    """Return the batches that a group has, and its problems."""
    engine = directory.engine
    restored, snapshot = logs.load(engine, group, 0), read_snapshot(engine, group)
    assert restored is not None and snapshot is not None
    problems = []
    if restored.compacted_index == 0:
        replayed = StateMachine(PartitionState(1))
        _apply(replayed, restored.entries, snapshot.applied_index)
        if snapshot.digest() != replayed.digest():
            problems.append(f"the state of group {group} is not what its log says")
    machine = StateMachine(restore(snapshot.chunks()))
    _apply(machine, restored.entries, restored.compacted_index + len(restored.entries))
    numbers: set[int] = set()
    for key, _ in machine.scan(ScanRange(records_max=1 << 30, bytes_max=1 << 40)).records:
        what, _, digits = key.partition(b"-")
        if what != b"shared":
            numbers.add(int(digits))
    for number in numbers:
        first, _, second = operations(number)
        for half in (first, second):
            record = machine.get(half.key)
            if not isinstance(half, Put) or record is None or record[0] != half.value:
                problems.append(f"half of batch {number} is missing")
    return numbers, problems


def _apply(machine: StateMachine, entries: Iterable[Entry], until: int) -> None:
    """Apply the entries that the machine lacks, up to an index."""
    for entry in entries:
        if not machine.applied_index < entry.index <= until:
            continue
        if entry.kind is EntryKind.DATA:
            machine.apply(entry.index, entry.data)
        else:
            machine.skip(entry.index)


def kill_many(top: Path, kills: int, seed: int) -> tuple[int, int, int]:
    """Kill a writer many times, sometimes with a new store.

    Return the number of acknowledged batches, of additional batches in the store, and of groups
    with a compacted log.

    :raises AssertionError: a store is wrong.
    """
    rng = random.Random(seed)
    acknowledged = more = compacted = 0
    per_store = min(KILLS_PER_STORE, max(1, kills // 2))  # so that there is one of each kind
    for begin in range(0, kills, per_store):
        path = top / f"store-{begin}"
        options = ("compact",) if begin // per_store % 2 else ()
        done: set[int] = set()
        found: set[int] = set()
        for _ in range(min(per_store, kills - begin)):
            child = Child(path, max(found, default=0) + 100, *options)
            child.listen(rng.randrange(1, LINES_MAX))
            ended = child.kill()
            assert ended == -9, ended
            done |= set(child.said["done"])
            found, problems = survey(path, done, set())
            assert not problems, (seed, path.name, problems)
        compacted += _compacted(path)
        acknowledged += len(done)
        more += len(found) - len(done)
    return acknowledged, more, compacted


def _compacted(path: Path) -> int:
    groups = check(path).groups.values()
    return sum(group.base is not None and group.base[0] > 0 for group in groups)


def main() -> None:
    kills = int(sys.argv[1]) if len(sys.argv) > 1 else 200
    seed = random.randrange(1 << 32)
    with tempfile.TemporaryDirectory(prefix="kvtwist-crashes-") as top:
        acknowledged, more, compacted = kill_many(Path(top), kills, seed)
    print(
        f"{kills} kills (seed {seed}): {acknowledged:,} batches were acknowledged, and all are "
        f"there; so are {more:,} that were not yet acknowledged when the process was killed; "
        f"{compacted} logs were compacted"
    )


if __name__ == "__main__":
    main()
