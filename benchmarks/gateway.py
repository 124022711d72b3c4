"""Compares ``kvcli bench`` through a gateway with the own client of the database behind it."""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds, span
from kvtwist.testing.processes import KVCLI, environment
from peers import etcd
from tests.processes.databases import EtcdMembers
from tests.processes.postgresql import PostgresqlServer

KEYS = 1000
VALUE_BYTES = 100
COMMIT_SECONDS = 0.02
CELLS = [("put", 1), ("get", 1), ("put", 64), ("get", 64)]
"""Each operation with so many requests in flight."""

Measure = Callable[[str, int, float], float]
"""Takes an operation, the requests in flight and the length in seconds. Returns the rate."""


def gateway_load(gateways: Nodes, number: int = 0) -> Measure:
    """``kvcli bench`` through one gateway."""

    def measure(operation: str, in_flight: int, length_seconds: float) -> float:
        options = {
            "workload": operation,
            "in-flight": in_flight,
            "seconds": length_seconds,
            "keys": KEYS,
            "prefix": f"gate-{number}:",
            "value-bytes": VALUE_BYTES,
        }
        words = (f"--{name}={value}" for name, value in options.items())
        command = (
            *KVCLI,
            f"--peers={gateways.addresses[number]}",
            "--timeout=60",
            "--json",
            "bench",
            "--yes",
            *words,
        )
        ended = subprocess.run(command, capture_output=True, env=environment(), check=True)
        return float(json.loads(ended.stdout)["operations_per_second"])

    return measure


def etcd_client(database: EtcdMembers, stack: ExitStack) -> Measure:
    """The Go client of etcd, with all members."""
    generator = etcd.load(stack, etcd.build(stack), "all", database.ports, KEYS)
    generator.fill(VALUE_BYTES)

    def measure(operation: str, in_flight: int, length_seconds: float) -> float:
        return generator.measure(operation, VALUE_BYTES, in_flight, length_seconds).per_second

    return measure


SCRIPTS = {
    "put": "INSERT INTO kv VALUES (:key, repeat('x', 100)) "
    "ON CONFLICT (key) DO UPDATE SET value = excluded.value;",
    "get": "SELECT value FROM kv WHERE key = :key;",
}


def pgbench(database: PostgresqlServer, stack: ExitStack) -> Measure:
    """PostgreSQL's own load generator, with a table of keys and values."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvtwist-")))
    table = "CREATE TABLE kv (key int PRIMARY KEY, value text)"
    fill = f"INSERT INTO kv SELECT n, repeat('x', 100) FROM generate_series(1, {KEYS}) AS n"
    psql = ("psql", database.url, "-q", "-c", table, "-c", fill)
    subprocess.run(psql, check=True)
    for operation, sql in SCRIPTS.items():
        path = directory / operation
        path.write_text(f"\\set key random(1, {KEYS})\n{sql}\n")

    def measure(operation: str, in_flight: int, length_seconds: float) -> float:
        load = ("-n", "-M", "prepared", "-c", f"{in_flight}", "-T", f"{round(length_seconds)}")
        command = ("pgbench", *load, "-f", f"{directory}/{operation}", database.url)
        ended = subprocess.run(command, capture_output=True, text=True, check=True)
        found = re.search(r"tps = ([\d.]+)", ended.stdout)
        if found is None:
            raise Failed("pgbench did nothing in this time: use more --seconds")
        return float(found[1])

    return measure


OWN_CLIENTS: dict[str, Callable[[Any, ExitStack], Measure]] = {
    "etcd": etcd_client,
    "PostgreSQL": pgbench,
}


def measure_all(options: argparse.Namespace) -> list[str]:
    """The lines of the table."""
    heading = f"{'operations per second':<32}{'gateway':>10}{'own client':>12}{'ratio':>8}"
    lines = [f"{heading}{'range of gateway':>20}{'of own client':>20}"]
    for title, own_client in OWN_CLIENTS.items():
        with ExitStack() as stack:
            try:
                gateways = stack.enter_context(Nodes.running(engine=title.lower()))
                loads = gateway_load(gateways), own_client(gateways.database, stack)
                lines += measure_database(title, loads, options)
            except Failed as reason:
                lines.append(f"without {title}: {reason}")
    progress("")
    return lines


def measure_database(
    title: str, loads: tuple[Measure, Measure], options: argparse.Namespace
) -> Iterator[str]:
    """Measure both clients in turns."""
    for operation, in_flight in CELLS:
        rates: tuple[list[float], list[float]] = [], []
        for number in range(options.rounds):
            progress(f"{title}, {in_flight} in flight, {operation}, round {number + 1}")
            for load, measured in zip(loads, rates, strict=True):
                measured.append(load(operation, in_flight, options.seconds))
        ours, theirs = map(median, rates)
        row = f"{title}, {in_flight} in flight, {operation}"
        ranges = "".join(f"{span(each):>20}" for each in rates)
        yield f"{row:<32}{ours:>10,.0f}{theirs:>12,.0f}{ours / theirs:>8.2f}{ranges}"


def measure_scaling(options: argparse.Namespace) -> list[str]:
    """One writer at one gateway, and one at each of four, while each commit takes longer."""
    with Nodes.running(4, engine="postgresql") as gateways, ThreadPoolExecutor(4) as threads:
        assert isinstance(gateways.database, PostgresqlServer)
        gateways.database.delay_commits(COMMIT_SECONDS)

        def put(number: int) -> float:
            return gateway_load(gateways, number)("put", 1, options.seconds)

        rounds = [(put(0), sum(threads.map(put, range(4)))) for _ in range(options.rounds)]
    one, four = (median(each) for each in zip(*rounds, strict=True))
    return [
        f"puts per second with {COMMIT_SECONDS * 1000:g} ms added to each commit of PostgreSQL",
        f"1 gateway {one:,.0f}, 4 gateways {four:,.0f}, ratio {four / one:.2f}",
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description="Gateways beside the databases' own clients")
    parser.add_argument("--seconds", type=seconds, default=3.0, help="for each measurement (3)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="(5)")
    parser.add_argument("--scaling", action="store_true", help="compare four gateways with one")
    options = parser.parse_args()
    about = facts("etcd", "postgresql")
    with script():
        print(*(measure_scaling if options.scaling else measure_all)(options), about, sep="\n")


if __name__ == "__main__":
    main()
