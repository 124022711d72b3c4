"""Measures how three durable nodes grow with their data: restore, rates, memory, restart, backup.

The keys come from a generated backup of 64 partitions, which is restored into 16. Values are 100
random bytes. A scan reads 100 keys. Each figure is of one run.

With --ttl, the restored keys expire in one to two weeks, and each put sets a TTL of two weeks.
With --engine, a gateway puts the keys, each with a TTL of two weeks.
"""

from __future__ import annotations

import argparse
import math
import os
import sys
from collections import abc
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import randrange
from time import monotonic

from harness.databases import add_engine_option
from harness.generator import KEY_FORMAT, Generator
from harness.machine import (
    cpu_seconds,
    disk_read_bytes,
    facts,
    family_cpu_seconds,
    take_peak_rss_bytes,
)
from harness.nodes import Nodes
from harness.script import Failed, script, seconds
from kvtwist.blocking import Client
from kvtwist.core.ring import partition_of
from kvtwist.core.state.partition_state import StateView
from kvtwist.core.state.snapshot import Snapshot
from kvtwist.storage.backup import BackupHeader, BackupWriter
from kvtwist.testing.processes import KVCLI

PARTITIONS = 64
VALUE_BYTES = 100
LONG_TTL_SECONDS = 14 * 24 * 3600
SHORT_TTL_SECONDS = 2
EXPIRY_SECONDS_MAX = 30

Figures = abc.Generator[tuple[str, float], None, None]


def write_backup(path: Path, count: int, has_ttls: bool) -> None:
    def expiry_ms() -> int:
        return randrange(500 * LONG_TTL_SECONDS, 1000 * LONG_TTL_SECONDS) if has_ttls else 0

    partitions: list[list[bytes]] = [[] for _ in range(PARTITIONS)]
    for key in map(KEY_FORMAT.__mod__, range(count)):
        partitions[partition_of(key, PARTITIONS)].append(key)
    with path.open("wb") as file:
        writer = BackupWriter(file, BackupHeader("0" * 32, PARTITIONS, 3, 64, 1, "0"))
        for number, keys in enumerate(partitions):
            records = [(key, (os.urandom(VALUE_BYTES), 1, expiry_ms())) for key in keys]
            writer.write(number, 1, Snapshot(StateView(1, 1, 1, 0, [], records)).chunks())
        writer.finish()


def kvcli(nodes: Nodes, *commands: str) -> tuple[float, float]:
    """Run them at once. Returns the seconds, and the highest peak RSS in MB."""
    began, peak_bytes = monotonic(), 0
    programs = [
        nodes.run((*KVCLI, f"--peers={nodes.peers}", *each.split()), f"kvcli-{number}")
        for number, each in enumerate(commands)
    ]
    for program in programs:
        while not program.ends_within(0.1):
            peak_bytes = max(peak_bytes, take_peak_rss_bytes(program.pid))
        if program.status:
            raise Failed(program.output)
    return monotonic() - began, peak_bytes / 1e6


def costs(nodes: Nodes, load: Generator, length: float) -> Figures:
    """The rate of each kind of request, its CPU time and disk reads, and the delay of an expiry."""
    load.measure("mix", VALUE_BYTES, 64, length)
    servers = {"nodes": partial(cpu_seconds, nodes.node_pids)}
    if nodes.database:
        servers["database"] = partial(family_cpu_seconds, nodes.database_pids)
    for operation in ("put", "get", "scan"):
        before = {name: used() for name, used in servers.items()}
        read_bytes = disk_read_bytes(nodes.node_pids)
        sample = load.measure(operation, VALUE_BYTES, 64, length)
        spent = {name: used() - before[name] for name, used in servers.items()}
        yield f"{operation}s/s", sample.per_second
        for name, spent_seconds in spent.items():
            yield f"  CPU of {name}, µs", spent_seconds * 1e6 / len(sample.latencies)
        read_bytes = disk_read_bytes(nodes.node_pids) - read_bytes
        yield "  disk reads, bytes", read_bytes / len(sample.latencies)
    yield f"TTL of {SHORT_TTL_SECONDS} s seen to end, s", expiry_seconds(nodes)


def expiry_seconds(nodes: Nodes) -> float:
    """From a put until a watcher sees its key expire; infinite if it does not."""
    with Client(nodes.peers) as client:
        changes, began = client.watch("short", timeout_seconds=EXPIRY_SECONDS_MAX), monotonic()
        client.put("short", b"", ttl_seconds=SHORT_TTL_SECONDS)
        with suppress(TimeoutError):
            next(each for each in changes if each.kind == "expired")
            return monotonic() - began
    return math.inf


def largest_mb(nodes: Nodes) -> float:
    return max(map(take_peak_rss_bytes, nodes.node_pids)) / 1e6


def of_nodes(keys: int, options: argparse.Namespace) -> Figures:
    with closing(Nodes(3, (*options.node_option,), sys.executable, False)) as nodes:
        write_backup(nodes.directory / "given", keys, options.ttl)
        first, *others = (f"restore given --id=node-{n} --partitions=16" for n in (1, 2, 3))
        yield from zip(("restore, s", "its RSS, MB"), kvcli(nodes, first), strict=True)
        kvcli(nodes, *others)
        files = (nodes.directory / "node-1.kvtwist").iterdir()
        yield "directory, MB", sum(each.stat().st_size for each in files) / 1e6
        nodes.found()
        kvcli(nodes, "status --wait")
        yield "largest node at start, MB", largest_mb(nodes)
        ttl = [str(LONG_TTL_SECONDS)] if options.ttl else []
        load = nodes.generator("load", nodes.peers, str(keys), *ttl)
        yield from costs(nodes, load, options.seconds)
        yield from zip(("backup, s", "its RSS, MB"), kvcli(nodes, "backup taken"), strict=True)
        yield "largest node, MB", largest_mb(nodes)
        for number in (1, 2, 3):
            nodes.nodes[number].kill()
            nodes.start(number)
        yield "restart of all, s", kvcli(nodes, "status --wait")[0]


def of_gateways(keys: int, options: argparse.Namespace) -> Figures:
    running = Nodes.running(0, *options.node_option, commit=options.commit, engine=options.engine)
    with running as nodes:
        load = nodes.generator("load", nodes.peers, str(keys), str(LONG_TTL_SECONDS))
        began = monotonic()
        load.fill(VALUE_BYTES)
        yield "fill, s", monotonic() - began
        yield from costs(nodes, load, options.seconds)
        yield "largest gateway, MB", largest_mb(nodes)


def millions(text: str) -> int:
    """Parse a number of keys. A scan expects full hundreds."""
    if not 0.001 <= float(text) <= 100:
        raise argparse.ArgumentTypeError(f"0.001 to 100, not {text}")
    return round(float(text) * 10**4) * 100


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add(
        "--millions",
        dest="keys",
        type=millions,
        nargs="+",
        default=[10**6],
        metavar="N",
        help="(1)",
    )
    add("--seconds", type=seconds, default=10.0, metavar="S", help="for each rate (10)")
    add("--ttl", action="store_true", help="give each key a TTL")
    add("--node-option", action="append", default=[], metavar="FLAG", help="for each node")
    add("--commit", default="", help="with --engine: run the gateways of that commit")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    if options.commit and not options.engine:
        parser.error("--commit needs --engine")
    measure = of_gateways if options.engine else of_nodes
    if options.engine:
        print("without restore, backup and restart: the database has the data")
    for keys in options.keys:
        with script(), closing(measure(keys, options)) as figures:
            for name, figure in figures:
                print(f"{keys:>11,} keys  {name:<28}{figure:>10,.1f}", flush=True)
    print(about)


if __name__ == "__main__":
    main()
