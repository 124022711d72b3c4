"""Measures the processor time of a call: three nodes and their client, in one process.

*disk* is `kvtwist.testing.SimulatedCluster`, so it includes the simulator of the measured commit.
*memory* is three ``--memory`` nodes on loopback. Both show the cost of the code, and not the speed
of a cluster.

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
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

HERE = Path(__file__).resolve().parent.parent
KEYS = 1000
VALUE = b"v" * 100
IN_FLIGHT = 64
COUNTS = {"put": 3000, "get": 3000, "txn": 600}


async def measure(client: Any, has_transactions: bool = False) -> dict[str, float]:
    """Return microseconds for each operation."""
    costs = {}
    calls = {"put": lambda key: client.put(key, VALUE), "get": client.get}
    if has_transactions:
        from kvtwist.client import Put

        calls["txn"] = lambda key: client.transaction(Put(key, VALUE), Put(key + b"+", VALUE))
    for operation, call in calls.items():
        await load(call, COUNTS[operation] // 3)
        began = time.process_time()
        os.getppid()  # marks both ends of the load for `count_instructions`
        await load(call, COUNTS[operation])
        os.getppid()
        costs[operation] = (time.process_time() - began) * 1e6 / COUNTS[operation]
    return costs


async def load(call: Any, count: int) -> None:
    """Make *count* calls, with `IN_FLIGHT` calls at any time."""
    keys = iter([b"key-%d" % (number % KEYS) for number in range(count)])

    async def worker() -> None:
        for key in keys:
            await call(key)

    await gatherResults([Deferred.fromCoroutine(worker()) for _ in range(IN_FLIGHT)])


def on_disk(_: Sequence[str]) -> None:
    from kvtwist.testing import SimulatedCluster

    with SimulatedCluster() as cluster:
        client = cluster.client()
        print(json.dumps(cluster.run(measure(client, has_transactions=True))))


def in_memory(ports: Sequence[str]) -> None:
    from kvtwist import tap
    from kvtwist.client import Client
    from kvtwist.service import Node

    peers = [f":{port}" for port in ports]

    async def main(reactor: Any) -> None:
        # Nodes keep this function. One near the wall clock they would replace with a real clock.
        stopped_seconds = 0.0
        reactor.seconds = lambda: stopped_seconds or time.monotonic()
        nodes = []
        for number, address in enumerate(peers, start=1):
            options = tap.Options()
            own = [f"--id=node-{number}", f"--addr={address}"]
            options.parseOptions([*own, "--memory", f"--peers={','.join(peers)}"])
            nodes.append(node := Node(reactor, options.config))
            node.privilegedStartService()
            node.startService()
        while not all(node.cluster.topology for node in nodes):
            await task.deferLater(reactor, 0.1)
        # Time stands still from now on, so a run under valgrind does the same work as any other.
        stopped_seconds = time.monotonic()
        print(json.dumps(await measure(Client(reactor, peers))))

    task.react(lambda reactor: Deferred.fromCoroutine(main(reactor)))


CLUSTERS = {"disk": on_disk, "memory": in_memory}
"""They import kvtwist late, because `run` chooses the commit."""


def run(tree: Path, kind: str, *wrapper: str) -> dict[str, float]:
    """Measure once, in a new process."""
    from kvtwist.testing.processes import free_ports

    command = [*wrapper, sys.executable, "-P", __file__, "--once", kind, *map(str, free_ports(3))]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    done = subprocess.run(command, cwd=tree, env=environment, check=True, stdout=subprocess.PIPE)
    costs: dict[str, float] = json.loads(done.stdout)
    return costs


def count_instructions(tree: Path, kind: str) -> dict[str, float]:
    """Return thousands of instructions for each operation."""
    with tempfile.TemporaryDirectory(prefix="kvtwist-cost-") as directory:
        out = Path(directory, "counts")
        options = ("--tool=callgrind", "--dump-before=getppid", f"--callgrind-out-file={out}")
        costs = run(tree, kind, "env", "PYTHONHASHSEED=0", "valgrind", "--quiet", *options)
        for number, cost in enumerate(costs, start=1):
            # Each mark ends a file. So every second file has the instructions of a load.
            text = out.with_suffix(f".{2 * number}").read_text()
            (total,) = re.findall(r"^summary: (\d+)", text, re.MULTILINE)
            costs[cost] = int(total) / COUNTS[cost] / 1000
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description="Processor time of a put, a get and a transaction")
    parser.add_argument("--beside", metavar="COMMIT", help="measure this commit, too")
    parser.add_argument("--rounds", type=int, default=12, help="the median counts (12)")
    parser.add_argument("--instructions", action="store_true", help="count instructions, not time")
    parser.add_argument("--only", choices=CLUSTERS, help="measure only this kind of cluster")
    parser.add_argument("--once", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.once:
        CLUSTERS[options.once[0]](options.once[1:])
        return
    if options.instructions and shutil.which("valgrind") is None:
        parser.error("--instructions needs valgrind: install it")
    from harness.commits import checkout  # `run` starts this file without the harness

    unit, count = ("1,000 instr.", 1) if options.instructions else ("us for each", options.rounds)
    once = count_instructions if options.instructions else run
    with checkout(options.beside or "HEAD") as other:
        trees = [HERE, other] if options.beside else [HERE]
        print(f"{unit:<14}{'here':>8}{options.beside or '':>14}{'ratio' * len(trees[1:]):>8}")
        for kind in [options.only] if options.only else CLUSTERS:
            rounds = [[once(tree, kind) for tree in trees] for _ in range(count)]
            for cost in rounds[0][-1]:
                here, *beside = (
                    median(one[at][cost] for one in rounds) for at in range(len(trees))
                )
                rest = "".join(f"{there:>14.1f}{here / there:>8.3f}" for there in beside)
                print(f"{f'{cost}, {kind}':<14}{here:>8.1f}{rest}", flush=True)


if __name__ == "__main__":
    main()
