"""Measures how three durable nodes grow with their data: restore, rates, memory, restart, backup.

The keys come from a generated backup of 64 partitions, which is restored into 16. Values are 100
random bytes. A scan reads 100 keys. Each figure is of one run.

With --ttl, the restored keys expire in one to two weeks, and each put sets a TTL of two weeks.
With --engine, a gateway puts the keys, each with a TTL of two weeks.

--reboot runs the scenario of harness/sessions.py instead, in both layouts and on etcd: a node
misses puts and returns, a backup is made and restored, and a disk is replaced. --lost-disk compares
the layouts' rates, and replaces a disk under a full load of puts.
"""

from __future__ import annotations

import argparse
import math
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic
from typing import Any

from harness import sessions
from harness.databases import add_engine_option
from harness.generator import Generator
from harness.machine import (
    cpu_seconds,
    disk_read_bytes,
    facts,
    family_cpu_seconds,
    take_peak_rss_bytes,
)
from harness.nodes import Nodes
from harness.restored import LONG_TTL_SECONDS, kvcli, write_backup
from harness.script import script, seconds
from harness.sessions import Figures
from kvtwist.blocking import Client

VALUE_BYTES = 100
SHORT_TTL_SECONDS = 2
EXPIRY_SECONDS_MAX = 30
LAYOUTS = ("each", "one")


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
    with closing(Nodes(3, (*options.node_option,), options.python, False)) as nodes:
        write_backup(nodes.directory / "given", keys, VALUE_BYTES, options.ttl)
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


def of_sessions(keys: int, options: argparse.Namespace) -> Figures:
    """Run a scenario on one store after the other."""
    scenario: Callable[[Any, float], Figures] = sessions.lost_disk
    store: sessions.Store
    if options.reboot:
        scenario = partial(sessions.reboot, missed=options.missed)
    with TemporaryDirectory(prefix="kvtwist-") as directory:
        given = Path(directory, "given")
        for name in options.only or (*LAYOUTS, *["etcd"] * options.reboot):
            with ExitStack() as stack:
                if name == "etcd":
                    store = sessions.Etcd(stack, keys)
                else:
                    if not given.exists():
                        write_backup(given, keys, sessions.VALUE_BYTES, has_ttls=True)
                    flags = (*options.node_option, f"--groups={name}")
                    store = sessions.Kvtwist(stack, given, keys, options.python, flags)
                for what, figure in scenario(store, options.seconds):
                    yield f"{name:<6}{what}", figure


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
    add("--python", default=sys.executable, help="that of the nodes, for the compiled wheel")
    scenarios = parser.add_mutually_exclusive_group()
    scenarios.add_argument("--reboot", action="store_true", help="see above")
    scenarios.add_argument("--lost-disk", action="store_true", help="see above")
    add("--missed", type=int, default=24_000, metavar="N", help="puts, for --reboot (24000)")
    add("--only", nargs="+", choices=(*LAYOUTS, "etcd"), default=(), help="of their stores")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine, "etcd" if options.reboot else "")
    has_scenario = options.reboot or options.lost_disk
    if has_scenario and options.engine:
        parser.error("--reboot and --lost-disk measure nodes with disks, and take no --engine")
    if options.only and not (options.reboot or (options.lost_disk and "etcd" not in options.only)):
        parser.error("--only needs --reboot, or for a layout --lost-disk")
    if options.commit and not options.engine:
        parser.error("--commit needs --engine")
    measure = of_sessions if has_scenario else of_gateways if options.engine else of_nodes
    if options.engine:
        print("without restore, backup and restart: the database has the data")
    for keys in options.keys:
        with script(), closing(measure(keys, options)) as figures:
            for name, figure in figures:
                print(f"{keys:>11,} keys  {name:<32}{figure:>10,.1f}", flush=True)
    print(about)


if __name__ == "__main__":
    main()
