"""Compares three durable nodes with three members of etcd, in alternating rounds.

--layouts compares three clusters with etcd: with a Raft group for each partition, with one for all,
and with one partition. --pauses measures only how long a switch between the first two delays puts.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from functools import partial
from itertools import groupby, product
from statistics import median
from typing import NamedTuple

from harness.generator import KEYS, Generator, together
from harness.machine import cpu_seconds, facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds, span
from kvtwist.testing.processes import Processes
from peers import etcd

WARM_UP_SECONDS_MAX = 1.0
SETTLE_SECONDS = 4.0
ETCD_WAYS = {"etcd, all": "all", "etcd, leader": "leader"}
SINGLE = "1 partition"
LAYOUTS = {"each": "--groups=each", "one": "--groups=one", SINGLE: "--partitions=1"}


class Row(NamedTuple):
    """One workload.

    :ivar in_flight: of each client process.
    :ivar clients: processes. If there are several, kvtwist's use the blocking client.
    :ivar is_busy: whether a process spins on each core meanwhile.
    """

    operation: str
    in_flight: int
    clients: int = 1
    keys: int = KEYS
    value_bytes: int = 100
    is_busy: bool = False


CORE = {
    "put-1": Row("put", 1),
    "put-64": Row("put", 64),
    "put-256": Row("put", 256),
    "get-64": Row("get", 64),
}
ROWS = CORE | {
    "blocking": Row("put", 1, clients=16),
    "mix": Row("mix", 64),
    "busy": Row("put", 64, is_busy=True),
    "large": Row("put", 64, value_bytes=10_000),
    "million-put": Row("put", 64, keys=1_000_000),
    "million-get": Row("get", 64, keys=1_000_000),
    **{f"{name}-{n}": Row(name, n) for n in (1, 64) for name in ("batch", "local", "across")},
    "hot-64": Row("hot", 64),
    "sale-64": Row("sale", 64),
    "hot-blocking": Row("hot", 1, clients=16),
    "read-64": Row("read", 64),
    "many-64": Row("many", 64),
    "scan-8": Row("scan", 8),
    "lock-64": Row("lock", 64),
    "job-8": Row("job", 8),
}
LAYOUT_ROWS = ("put-1", "put-64", "get-64", "blocking", "across-64", "sale-64", "read-64", "scan-8")


class Series(NamedTuple):
    """A running store with one kind of client.

    :ivar servers: their process ids.
    :ivar start_client: starts a generator for a row with several client processes.
    """

    servers: Sequence[int]
    client: Generator
    start_client: Callable[[], Generator]


class Result(NamedTuple):
    """One measurement, or the medians of several. Processor times are for each operation."""

    per_second: float
    p99_ms: float
    servers_us: float
    busiest_us: float
    clients_us: float
    rss_bytes: float


def builds(options: argparse.Namespace) -> dict[str, tuple[str, bool]]:
    """The Python of each, and whether it has TLS."""
    found = {"kvtwist": (sys.executable, False)}
    if options.compiled:
        found["compiled"] = options.compiled, False
    if options.beside:
        found["beside"] = options.beside, False
    if options.tls:
        found["kvtwist, TLS"] = sys.executable, True
    return found


def start_all(stack: ExitStack, row: Row, options: argparse.Namespace) -> dict[str, Series]:
    """Start all stores, and fill them with the keys of *row*."""
    program = etcd.build(stack)
    layouts = (
        {f": {name}": [flag] for name, flag in LAYOUTS.items()} if options.layouts else {"": []}
    )
    series = {}
    for (build, (python, has_tls)), layout in product(builds(options).items(), layouts):
        title, flags = build + layout, (*options.node_option, *layouts[layout])
        progress(f"{title}: {row.keys:,} keys")
        running = Nodes.running(3, *flags, python=python, has_tls=has_tls)
        nodes = stack.enter_context(running)
        if options.leaders:
            nodes.kvcli("status", "--wait")
            time.sleep(SETTLE_SECONDS)  # until the cluster version has risen
            if refusal := nodes.kvcli("cluster", "set", "leaders", options.leaders).stderr:
                raise Failed(refusal.decode())
            time.sleep(SETTLE_SECONDS)
        servers = [node.pid for node in nodes.nodes.values()]
        blocking = partial(nodes.load, row.keys, "blocking_load")
        series[title] = Series(servers, nodes.load(row.keys), blocking)
        if LAYOUTS["one"] in flags:
            series[title].client.ask("shared")
            series[title].client.answer(0)
        series[title].client.fill(row.value_bytes)
    progress(f"etcd: {row.keys:,} keys")
    members = etcd.start(stack)
    for title, way in ETCD_WAYS.items():
        start = partial(etcd.load, stack, program, way, members.ports, row.keys)
        series[title] = Series([member.pid for member in members.members], start(), start)
    series["etcd, leader"].client.fill(row.value_bytes)
    return series


def measure(servers: Sequence[int], clients: list[Generator], row: Row, length: float) -> Result:
    pids = *([pid] for pid in servers), [client.pid for client in clients]
    for pid in servers:
        take_peak_rss_bytes(pid)
    before = [cpu_seconds(each) for each in pids]
    sample = together(clients, row.operation, row.value_bytes, row.in_flight, length)
    *each_us, clients_us = (
        (cpu_seconds(each) - then) * 1e6 / len(sample.latencies)
        for each, then in zip(pids, before, strict=True)
    )
    rss_bytes = max(map(take_peak_rss_bytes, servers))
    return Result(
        sample.per_second, sample.p99_ms, sum(each_us), max(each_us), clients_us, rss_bytes
    )


def measure_row(
    name: str, series: dict[str, Series], options: argparse.Namespace
) -> dict[str, list[Result]]:
    """Warm up, then measure all rounds. Another series begins in each."""
    row, titles = ROWS[name], [*series]
    results: dict[str, list[Result]] = {title: [] for title in titles}
    warm_up_seconds = min(options.seconds / 2, WARM_UP_SECONDS_MAX)
    with ExitStack() as stack:
        clients = {}
        for title, one in series.items():
            progress(f"{name}, warm-up: {title}")
            clients[title] = [one.client]
            if row.clients > 1:
                started = (closing(one.start_client()) for _ in range(row.clients))
                clients[title] = [*map(stack.enter_context, started)]
            measure(one.servers, clients[title], row, warm_up_seconds)
        if row.is_busy:
            hogs = stack.enter_context(closing(Processes(nodes=0)))
            for core in os.sched_getaffinity(0):
                hogs.run((sys.executable, "-c", "while True: pass"), f"hog-{core}")
        for number in range(options.rounds):
            first = number % len(titles)
            for title in titles[first:] + titles[:first]:
                progress(f"{name}, round {number + 1} of {options.rounds}: {title}")
                result = measure(series[title].servers, clients[title], row, options.seconds)
                results[title].append(result)
    progress("")
    return results


def pauses(options: argparse.Namespace) -> Iterator[str]:
    """Switch one cluster of each build to and fro, with puts in flight."""
    yield f"{'the slowest put, ms':<40}{'median':>8}{'worst':>8}"
    for title, (python, has_tls) in builds(options).items():
        with Nodes.running(3, *options.node_option, python=python, has_tls=has_tls) as nodes:
            client = nodes.load()
            client.fill(CORE["put-1"].value_bytes)
            for name in ("put-1", "put-64"):
                load = ROWS[name].value_bytes, ROWS[name].in_flight, options.seconds
                steps = {"no switch": "put", "to one": "switch", "to each": "switch"}
                slowest: dict[str, list[float]] = {step: [] for step in steps}
                for _, step in product(range(options.rounds), steps):
                    slowest[step].append(1000 * max(client.measure(steps[step], *load).latencies))
                for step, each in slowest.items():
                    yield f"{name:<13}{title:<14}{step:<13}{median(each):>8.0f}{max(each):>8.0f}"


def head(has_layouts: bool) -> str:
    left = f"{'':<39}{'op/s':>8}{'/ 1 part':>10}" if has_layouts else f"{'':<26}{'op/s':>8}"
    return (
        f"{left}{'/ etcd':>8}{'range':>18}{'p99 ms':>9}"
        f"{'server us':>11}{'busiest':>9}{'client us':>11}{'RSS MB':>8}"
    )


LEGEND = """
Medians of the rounds. / etcd: the ratio to the faster etcd. range: of op/s in the rounds.
us: CPU time per operation, of all servers, the busiest one, and all clients.
RSS: the peak of the largest server."""
LAYOUTS_LEGEND = "/ 1 part: the ratio to the same build with one partition."


def lines(name: str, results: dict[str, list[Result]], has_layouts: bool) -> Iterator[str]:
    medians = {
        title: Result(*map(median, zip(*rounds, strict=True))) for title, rounds in results.items()
    }
    theirs = max(medians[title].per_second for title in ETCD_WAYS)
    for title, one in medians.items():
        rates = [result.per_second for result in results[title]]
        rss_bytes = max(result.rss_bytes for result in results[title])
        left = f"{title:<13}{one.per_second:>8,.0f}"
        if has_layouts:
            single = medians.get(f"{title.partition(':')[0]}: {SINGLE}")
            ratio = f"{one.per_second / single.per_second:.2f}" if single else "-"
            left = f"{title:<26}{one.per_second:>8,.0f}{ratio:>10}"
        yield (
            f"{name:<13}{left}{one.per_second / theirs:>8.2f}"
            f"{span(rates):>18}{one.p99_ms:>9.1f}"
            f"{one.servers_us:>11,.0f}{one.busiest_us:>9,.0f}"
            f"{one.clients_us:>11,.0f}{rss_bytes / 1e6:>8.0f}"
        )


def main() -> None:
    options, about = parse_options(), facts("go", "etcd")
    if options.compiled:
        about += f"\ncompiled: {software(options.compiled)}"
    if options.beside:
        about += f"\nbeside: {software(options.beside)}"
    if options.pauses:
        with script():
            print(*pauses(options), about, sep="\n")
        return
    print(head(options.layouts))
    names = [name for name in ROWS if name in options.rows or "all" in options.rows]
    # Rows with other data get new clusters.
    for _, group in groupby(names, lambda name: (ROWS[name].keys, ROWS[name].value_bytes)):
        alike = [*group]
        with script(), ExitStack() as stack:
            series = start_all(stack, ROWS[alike[0]], options)
            for name in alike:
                results = measure_row(name, series, options)
                print(*lines(name, results, options.layouts), sep="\n", flush=True)
    print(LEGEND, *[LAYOUTS_LEGEND] * options.layouts, about, sep="\n")


def software(python: str) -> str:
    """Return the version of the kvtwist that *python* has installed."""
    command = (python, "-I", "-c", "import kvtwist; print(kvtwist.software())")
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def interpreter(text: str) -> str:
    """Parse the path of a Python. Links stay, because they select the virtual environment."""
    if (found := shutil.which(text)) is None:
        raise argparse.ArgumentTypeError(f"{text} is no program")
    return os.path.abspath(found)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    rows = f"all, or some of {', '.join(ROWS)} (the first four; more with --layouts)"
    add("--rows", nargs="+", choices=[*ROWS, "all"], metavar="ROW", help=rows)
    add("--rounds", type=int, metavar="N", help="(5; 3 with --layouts and --compiled)")
    add("--seconds", type=seconds, metavar="S", help="for each (3; 1 with --layouts or --pauses)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--layouts", action="store_true", help="three clusters for each build")
    mode.add_argument("--pauses", action="store_true", help="only switches of the layout")
    add("--compiled", type=interpreter, metavar="PYTHON", help="also measure its kvtwist")
    add("--beside", type=interpreter, metavar="PYTHON", help="the same, for an earlier release")
    add("--tls", action="store_true", help="also measure kvtwist with mutual TLS")
    add("--leaders", metavar="PLACE", help="the cluster setting, such as node:node-1")
    flag = "for each node, such as --node-option=--partitions=1"
    add("--node-option", action="append", default=[], metavar="FLAG", help=flag)
    options = parser.parse_args()
    options.rows = options.rows or (LAYOUT_ROWS if options.layouts else CORE)
    options.seconds = options.seconds or (1.0 if options.layouts or options.pauses else 3.0)
    if options.rounds is None:
        options.rounds = 3 if options.layouts and options.compiled else 5
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    return options


if __name__ == "__main__":
    main()
