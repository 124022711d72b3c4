"""Measures the processor time of a put and a get: three simulated nodes and their client together.

    python benchmarks/cost.py                     this checkout
    python benchmarks/cost.py --beside 9e09182    alternately with another commit; prints the ratio
    python benchmarks/cost.py --instructions      counts instructions with valgrind, which is slow

Everything runs in one process, without a network and a disk. So the result is the cost of the code,
and not the speed of a cluster. The other commit runs with its own simulated cluster.

On a shared machine, times differ by 10 % between runs. Counts of instructions hardly differ, but do
not show how long the processor waits for memory.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from runpy import run_path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent.parent
KEYS = 1000
VALUE = b"v" * 100
IN_FLIGHT = 64
OPERATIONS = 3000


def measure() -> dict[str, float]:
    """Return microseconds for each operation. Python decides which package and cluster this
    imports."""
    use_sorted_clock()
    try:
        from _cost_cluster import DurableCluster, SimulatedCluster
    except ImportError:  # a commit that is older than this file
        from tests.cluster import SimulatedCluster  # type: ignore[assignment]
        from tests.durable import DurableCluster  # type: ignore[assignment]

    on_disk = DurableCluster(3, 16)
    clusters: dict[str, SimulatedCluster] = {"disk": on_disk, "memory": SimulatedCluster(3)}
    costs = {}
    for kind, cluster in clusters.items():
        cluster.found()
        client = cluster.client()
        for operation, call in ("put", partial(put, client)), ("get", client.get):
            load(cluster, call, KEYS)
            began = time.process_time()
            os.getppid()  # marks both ends of the load for `count_instructions`
            load(cluster, call, OPERATIONS)
            os.getppid()
            costs[f"{operation}, {kind}"] = (time.process_time() - began) * 1e6 / OPERATIONS
    on_disk.cleanup()
    return costs


def use_sorted_clock() -> None:
    """Let the simulated cluster of either commit use this checkout's `SortedClock`.

    Twisted's `Clock` took half of the measured time, and more with each timer of a node.
    """
    from twisted.internet import task

    task.Clock = run_path(str(HERE / "benchmarks" / "_sorted_clock.py"))["SortedClock"]  # type: ignore[misc]


def put(client: Any, key: bytes) -> Any:
    return client.put(key, VALUE)


def load(cluster: Any, call: Any, count: int) -> None:
    """Make *count* calls, with `IN_FLIGHT` calls at any time."""
    from twisted.internet.defer import Deferred, gatherResults

    keys = iter([b"key-%d" % (number % KEYS) for number in range(count)])

    async def worker() -> None:
        for key in keys:
            await call(key)

    workers = [Deferred.fromCoroutine(worker()) for _ in range(IN_FLIGHT)]
    cluster.network.result_of(gatherResults(workers))


@contextmanager
def checkout(commit: str) -> Iterator[Path]:
    """Yield a temporary directory with the files of *commit*."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-cost-") as directory:
        archive = subprocess.run(
            ["git", "archive", commit], cwd=HERE, check=True, stdout=subprocess.PIPE
        )
        subprocess.run(["tar", "-x", "-C", directory], check=True, input=archive.stdout)
        yield Path(directory)


def run(tree: Path, *wrapper: str) -> dict[str, float]:
    """Measure once, in a new process."""
    command = [*wrapper, sys.executable, "-P", __file__, "--once"]
    environment = os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{tree / 'benchmarks'}"}
    done = subprocess.run(command, cwd=tree, env=environment, check=True, stdout=subprocess.PIPE)
    costs: dict[str, float] = json.loads(done.stdout)
    return costs


def count_instructions(tree: Path) -> dict[str, float]:
    """Return thousands of instructions for each operation."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-cost-") as directory:
        out = Path(directory, "counts")
        options = ("--tool=callgrind", "--dump-before=getppid", f"--callgrind-out-file={out}")
        costs = run(tree, "env", "PYTHONHASHSEED=0", "valgrind", "--quiet", *options)
        for number, cost in enumerate(costs, start=1):
            # Each mark ends a file. So every second file has the instructions of a load.
            text = out.with_suffix(f".{2 * number}").read_text()
            (total,) = re.findall(r"^summary: (\d+)", text, re.MULTILINE)
            costs[cost] = int(total) / OPERATIONS / 1000
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description="Processor time of a put and a get")
    parser.add_argument("--beside", metavar="COMMIT", help="measure this commit, too")
    parser.add_argument("--rounds", type=int, default=12, help="the median counts (12)")
    parser.add_argument("--instructions", action="store_true", help="count instructions, not time")
    parser.add_argument("--once", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.once:
        print(json.dumps(measure()))
        return
    if options.instructions and shutil.which("valgrind") is None:
        parser.error("--instructions needs valgrind: install it")
    with checkout(options.beside or "HEAD") as other:
        trees = [HERE, other] if options.beside else [HERE]
        if options.instructions:
            unit, rounds = "1,000 instr.", [[count_instructions(tree) for tree in trees]]
        else:
            unit = "us for each"
            rounds = [[run(tree) for tree in trees] for _ in range(options.rounds)]
    print(f"{unit:<14}{'here':>8}{options.beside or '':>14}{'ratio' * len(trees[1:]):>8}")
    for cost in rounds[0][0]:
        here, *beside = (median(one[at][cost] for one in rounds) for at in range(len(trees)))
        rest = "".join(f"{there:>14.1f}{here / there:>8.2f}" for there in beside)
        print(f"{cost:<14}{here:>8.1f}{rest}")


if __name__ == "__main__":
    main()
