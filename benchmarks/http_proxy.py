"""Compares three durable nodes and an HTTP proxy with the leader of three durable Consul servers.

put, get     one of 10,000 keys; all reads are consistent
hot-put      all connections put one key
cas          a get and a put with its index, on a key for each connection
list         100 keys with their values, under a prefix for each connection
hot-list     all connections list one prefix
txn          sets two keys
stock        sets one shared key and a new key, with flags, so that the proxy must read them first
vault        Vault's write: checks the session of one shared lock, and sets a key
lock         an acquire and a release, on a key for each connection
wake         from the start of a put to the reply of one blocking query on its key
wake-prefix  the same, on its prefix
waiters      5,000 blocking queries on distinct keys, which are then all put
"""

from __future__ import annotations

import argparse
import resource
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from statistics import median
from typing import NamedTuple

from harness.generator import Generator
from harness.http_load import TASKS, WAKES
from harness.machine import cpu_seconds, facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import progress, script, seconds, span
from peers import consul

ROWS = (*TASKS, *WAKES, "waiters")
VALUE_BYTES = 100
WAITERS = 5000
WARM_UP_SECONDS = 0.3
SETTLE_SECONDS, IDLE_SECONDS = 1.0, 5.0

HEADING = (
    f"{'':17}{'per second':^25}{'p50 ms':^16}{'p99 ms':^16}{'CPU us for each':^24}\n"
    f"{'row':<12}{'conns':>5}{'proxy':>9}{'Consul':>9}{'ratio':>7}"
    f"{'   proxy  Consul' * 2}{'proxy':>8}{'nodes':>8}{'Consul':>8}"
    f"{'range of proxy':>18}{'of Consul':>18}"
)


class Figures(NamedTuple):
    per_second: float
    p50_ms: float
    p99_ms: float
    front_us: float
    others_us: float


class Target(NamedTuple):
    """:ivar front: the process that gets the requests.
    :ivar others: the nodes, or Consul's followers.
    """

    load: Generator
    front: int
    others: list[int]

    def cpu(self) -> tuple[float, float]:
        return cpu_seconds([self.front]), cpu_seconds(self.others)

    def cpu_since(self, before: tuple[float, float]) -> list[float]:
        return [now - then for now, then in zip(self.cpu(), before, strict=True)]

    def measure(self, row: str, connections: int, length: float) -> Figures:
        before = self.cpu()
        sample = self.load.measure(row, VALUE_BYTES, connections, length)
        cpu_us = (each * 1e6 / len(sample.latencies) for each in self.cpu_since(before))
        return Figures(sample.per_second, median(sample.latencies) * 1000, sample.p99_ms, *cpu_us)

    def waiters(self) -> str:
        take_peak_rss_bytes(self.front)
        self.load.measure("park", VALUE_BYTES, WAITERS, 0)
        time.sleep(SETTLE_SECONDS)
        before = self.cpu()
        time.sleep(IDLE_SECONDS)
        front, others = (each / IDLE_SECONDS for each in self.cpu_since(before))
        idle_mb = take_peak_rss_bytes(self.front) / 1e6
        woken = self.load.measure("unpark", VALUE_BYTES, WAITERS, 0)
        return (
            f"{WAITERS:,} waiters, {self.load.name}: RSS {idle_mb:.0f} MB, idle CPU {front:.1%} "
            f"(other servers {others:.1%}); all put and woken in {woken.seconds:.1f} s, "
            f"at {take_peak_rss_bytes(self.front) / 1e6:.0f} MB"
        )


def compare(targets: list[Target], row: str, connections: int, options: argparse.Namespace) -> str:
    """The line of one row, with medians. The targets take turns in each round."""
    progress(f"{row}, {connections} connections")
    _, *rounds = (
        [each.measure(row, connections, length) for each in targets]
        for length in (WARM_UP_SECONDS, *[options.seconds] * options.rounds)
    )
    ours, theirs, *beside = (
        Figures(*map(median, zip(*side, strict=True))) for side in zip(*rounds, strict=True)
    )
    name = f"{row:<12}{connections:>5}"
    times = f"{ours.p50_ms:>8.1f}{theirs.p50_ms:>8.1f}{ours.p99_ms:>8.1f}{theirs.p99_ms:>8.1f}"
    if row in WAKES:
        return f"{name:<42}{times}"
    ranges = "".join(f"{span([each[at].per_second for each in rounds]):>18}" for at in (0, 1))
    others = (
        f"\n{f'  {options.beside}':<17}{each.per_second:>9,.0f}{'':>9}"
        f"{ours.per_second / each.per_second:>7.2f}{each.p50_ms:>8.1f}{each.p99_ms:>16.1f}"
        f"{each.front_us:>16,.0f}{each.others_us:>8,.0f}"
        for each in beside
    )
    return (
        f"{name}{ours.per_second:>9,.0f}{theirs.per_second:>9,.0f}"
        f"{ours.per_second / theirs.per_second:>7.2f}{times}"
        f"{ours.front_us:>8,.0f}{ours.others_us:>8,.0f}{theirs.front_us + theirs.others_us:>8,.0f}"
        f"{ranges}"
    ) + "".join(others)


def target(nodes: Nodes, name: str, front: consul.Server, others: list[int]) -> Target:
    load = nodes.generator("http_load", str(front.port))
    load.name = name
    return Target(load, front.program.pid, others)


def measure_all(options: argparse.Namespace) -> Iterator[str]:
    about = facts()
    with Nodes.running(python=options.python) as nodes, ExitStack() as stack:
        proxy, (leader, *followers) = consul.start(nodes, *options.proxy_option)
        targets = [
            target(nodes, "the proxy", proxy, [node.pid for node in nodes.nodes.values()]),
            target(nodes, "Consul", leader, [each.program.pid for each in followers]),
        ]
        if options.beside:
            old = stack.enter_context(Nodes.running(python=options.python, commit=options.beside))
            front = consul.proxy(old, *options.proxy_option, twistd=old.twistd)
            targets.append(target(old, options.beside, front, [e.pid for e in old.nodes.values()]))
        if {"get", "list", "hot-list"} & {*options.rows}:
            for each in targets:
                each.load.fill(VALUE_BYTES)
        yield HEADING
        for row in options.rows:
            if row == "waiters":
                yield from map(Target.waiters, targets)
                continue
            for connections in [1] if row in WAKES else options.connections:
                yield compare(targets, row, connections, options)
        yield f"{about}\nconsul: {consul.version(leader)}"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS, metavar="ROW")
    parser.add_argument("--connections", nargs="+", type=int, choices=(1, 8, 64, 256), default=[64])
    parser.add_argument("--seconds", type=seconds, default=2.0, help="for each measurement (2)")
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 100), metavar="N")
    parser.add_argument("--python", default=sys.executable, help="that has kvtwist installed")
    parser.add_argument("--proxy-option", action="append", default=[], help="one for kvhttp")
    parser.add_argument("--beside", metavar="COMMIT", help="measure this commit, too")
    options = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with script():
        for line in measure_all(options):
            progress("")
            print(line, flush=True)


if __name__ == "__main__":
    main()
