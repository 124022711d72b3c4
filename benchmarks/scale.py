"""Measures how three durable nodes grow with their data: restore, rates, memory, restart, backup.

The keys come from a generated backup of 64 partitions, which is restored into 16. Values are 100
random bytes. Each figure is of one run.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from harness.generator import KEY_FORMAT
from harness.machine import facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import Failed, script, seconds
from kvtwist.core.ring import partition_of
from kvtwist.core.state.partition_state import StateView
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.testing.processes import KVCLI

PARTITIONS = 64
VALUE_BYTES = 100


def write_backup(path: Path, count: int) -> None:
    partitions: list[list[bytes]] = [[] for _ in range(PARTITIONS)]
    for key in map(KEY_FORMAT.__mod__, range(count)):
        partitions[partition_of(key, PARTITIONS)].append(key)
    with path.open("wb") as file:
        writer = BackupWriter(file, BackupHeader("0" * 32, PARTITIONS, 3, 64, 1, "0"))
        for number, keys in enumerate(partitions):
            records = [(key, (os.urandom(VALUE_BYTES), 1, 0)) for key in keys]
            writer.write(number, 1, Snapshot(StateView(1, 1, 1, 0, [], records)).chunks())
        writer.finish()


def kvcli(nodes: Nodes, *commands: str) -> tuple[float, float]:
    """Run them at once. Returns the seconds, and the highest peak RSS in MB."""
    began, peak_bytes = time.monotonic(), 0
    programs = [
        nodes.run((*KVCLI, f"--peers={nodes.peers}", *each.split()), f"kvcli-{number}")
        for number, each in enumerate(commands)
    ]
    for program in programs:
        while not program.ends_within(0.1):
            peak_bytes = max(peak_bytes, take_peak_rss_bytes(program.pid))
        if program.status:
            raise Failed(program.output)
    return time.monotonic() - began, peak_bytes / 1e6


def measure(nodes: Nodes, keys: int, length: float) -> Iterator[tuple[str, float]]:
    write_backup(nodes.directory / "given", keys)
    first, *others = (f"restore given --id=node-{n} --partitions=16" for n in (1, 2, 3))
    yield from zip(("restore, s", "its RSS, MB"), kvcli(nodes, first), strict=True)
    kvcli(nodes, *others)
    files = (nodes.directory / "node-1.kvtwist").iterdir()
    yield "directory, MB", sum(each.stat().st_size for each in files) / 1e6
    nodes.found()
    kvcli(nodes, "status --wait")
    load = nodes.load(keys)
    load.measure("mix", VALUE_BYTES, 64, length)
    for operation in ("put", "get"):
        yield f"{operation}s/s", load.measure(operation, VALUE_BYTES, 64, length).per_second
    yield from zip(("backup, s", "its RSS, MB"), kvcli(nodes, "backup taken"), strict=True)
    yield "largest node, MB", max(take_peak_rss_bytes(n.pid) for n in nodes.nodes.values()) / 1e6
    for number in (1, 2, 3):
        nodes.nodes[number].kill()
        nodes.start(number)
    yield "restart of all, s", kvcli(nodes, "status --wait")[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add(
        "--millions",
        type=int,
        nargs="+",
        default=[1],
        choices=range(1, 101),
        metavar="N",
        help="(1)",
    )
    add("--seconds", type=seconds, default=10.0, metavar="S", help="for each rate (10)")
    add("--node-option", action="append", default=[], metavar="FLAG", help="for each node")
    options, about = parser.parse_args(), facts()
    for millions in options.millions:
        with script(), closing(Nodes(3, (*options.node_option,), sys.executable, False)) as nodes:
            for name, figure in measure(nodes, millions * 10**6, options.seconds):
                print(f"{millions:>3} million  {name:<20}{figure:>10,.1f}", flush=True)
    print(about)


if __name__ == "__main__":
    main()
