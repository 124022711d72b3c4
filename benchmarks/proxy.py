"""Compares ``redis-benchmark`` through the proxy with the native client, and with Redis."""

from __future__ import annotations

import argparse
import csv
import shutil
import subprocess
import sys
from collections.abc import Iterator
from statistics import median
from typing import NamedTuple

from harness.generator import KEY_FORMAT, KEYS, Generator
from harness.machine import cpu_seconds, facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds, span
from kvtwist.testing.processes import Program
from peers.redis_server import start_redis

VALUE_BYTES = 100
WARM_UP_REQUESTS = 500
_KEY = "key:__rand_int__"
_LIMITER = (
    "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end "
    "return n"
)


class Row(NamedTuple):
    """:ivar native: the same work for `harness.load`, if there is such."""

    connections: int
    arguments: tuple[str, ...]
    native: str = ""
    keys: int = KEYS


ROWS = {
    "hot-set-64": Row(64, ("-t", "set"), "put", keys=1),
    "hot-get-64": Row(64, ("-t", "get"), "get", keys=1),
    "set-1": Row(1, ("-t", "set"), "put"),
    "get-1": Row(1, ("-t", "get"), "get"),
    "set-64": Row(64, ("-t", "set"), "put"),
    "get-64": Row(64, ("-t", "get"), "get"),
    "incr-64": Row(64, ("-t", "incr")),
    "hot-incr-64": Row(64, ("-t", "incr"), keys=1),
    "script-64": Row(64, ("eval", _LIMITER, "1", "limit:__rand_int__")),
    "mget-1": Row(1, ("mget", *[_KEY] * 10)),
    "pipeline-1": Row(1, ("-t", "set", "-P", "100")),
}


class Target:
    """A server for ``redis-benchmark``, which ends at the first error reply."""

    def __init__(self, program: Program, port: int) -> None:
        self.program = program
        self._port = port
        lines = b"".join(
            b"SET %b %b\r\n" % (KEY_FORMAT % n, b"v" * VALUE_BYTES) for n in range(KEYS)
        )
        fill = ("redis-cli", "-p", str(port), "--pipe")
        subprocess.run(fill, input=lines, capture_output=True, check=True)

    def run(self, row: Row, requests: int) -> float:
        """Return the requests a second."""
        sizes = {"-p": self._port, "-c": row.connections, "-r": row.keys, "-d": VALUE_BYTES}
        words = [str(each) for pair in (sizes | {"-n": requests}).items() for each in pair]
        command = ("redis-benchmark", "--csv", *words, *row.arguments)
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        if ended.returncode:
            raise Failed(f"redis-benchmark: {ended.stderr.strip()}")
        return float([*csv.DictReader(ended.stdout.splitlines())][-1]["rps"])


def start(nodes: Nodes) -> tuple[Target, Target]:
    """Start the proxy, and a Redis that syncs each write."""
    proxy, ours = nodes.proxy()
    redis, theirs = start_redis(nodes, is_durable=True)
    return Target(proxy, ours), Target(redis, theirs)


def measure(
    name: str, native: Generator, proxy: Target, redis: Target, options: argparse.Namespace
) -> str:
    """The line of one row. The three take turns in each round."""
    row, rounds = ROWS[name], []
    rates = [each.run(row, WARM_UP_REQUESTS) for each in (proxy, redis)]
    take_peak_rss_bytes(proxy.program.pid)
    for number in range(options.rounds):
        progress(f"{name}, round {number + 1}")
        ours, theirs = (max(WARM_UP_REQUESTS, int(rate * options.seconds)) for rate in rates)
        own = 0.0
        if row.native:
            sample = native.measure(row.native, VALUE_BYTES, row.connections, options.seconds)
            own = sample.per_second
        before = cpu_seconds([proxy.program.pid])
        rates[0] = proxy.run(row, ours)
        cpu_us = (cpu_seconds([proxy.program.pid]) - before) / ours * 1e6
        rates[1] = redis.run(row, theirs)
        rounds.append((own, *rates, cpu_us))
    own, through, plain, cpu_us = map(median, zip(*rounds, strict=True))
    beside_native = f"{own:>10,.0f}{through / own:>7.2f}" if own else " " * 17
    rss_mb = take_peak_rss_bytes(proxy.program.pid) / 1e6
    beside_redis = f"{plain:>10,.0f}{through / plain:>7.3f}"
    ranges = "".join(f"{span([each[at] for each in rounds]):>20}" for at in (1, 2))
    costs = f"{cpu_us:>10,.0f}{rss_mb:>8.0f}"
    return f"{name:<12}{through:>9,.0f}{beside_native}{beside_redis}{costs}{ranges}"


def measure_all(options: argparse.Namespace) -> Iterator[str]:
    with Nodes.running(python=options.python) as nodes:
        natives = {keys: nodes.load(keys) for keys in (1, KEYS)}
        natives[KEYS].fill(VALUE_BYTES)
        proxy, redis = start(nodes)
        yield (
            f"{'per second':<12}{'proxy':>9}{'native':>10}{'ratio':>7}{'Redis':>10}{'ratio':>7}"
            f"{'proxy us':>10}{'RSS MB':>8}{'range of proxy':>20}{'of Redis':>20}"
        )
        for name in options.rows:
            line = measure(name, natives[ROWS[name].keys], proxy, redis, options)
            progress("")
            yield line


def main() -> None:
    parser = argparse.ArgumentParser(description="The Redis proxy beside the client and Redis")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=[*ROWS], metavar="ROW")
    parser.add_argument("--seconds", type=seconds, default=2.0, help="for each measurement (2)")
    parser.add_argument("--rounds", type=int, default=5, choices=range(1, 100), metavar="N")
    parser.add_argument("--python", default=sys.executable, help="that has kvtwist installed")
    options = parser.parse_args()
    about = facts("redis")
    with script():
        if not (shutil.which("redis-server") and shutil.which("redis-benchmark")):
            raise Failed("install redis-server and redis-tools")
        for line in measure_all(options):
            print(line, flush=True)
        print(about)


if __name__ == "__main__":
    main()
