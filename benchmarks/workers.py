"""Measures what more workers of a queue cost, on three durable nodes or through gateways.

Each worker has a client of its own, and all share one process. The rows take turns, and the table
has the medians.

idle  five jobs a second, which 4 or 100 workers wait for
busy  a backlog for 8 or 64 workers, whose `done` increments a counter with another hash tag
"""

from __future__ import annotations

import argparse
from contextlib import ExitStack
from statistics import median

from harness.databases import add_engine_option
from harness.generator import Generator
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, script, seconds

ROWS = (("idle", 4), ("idle", 100), ("busy", 8), ("busy", 64))
IDLE_PER_SECOND = 5
BUSY_PER_SECOND_MAX = 600
GATEWAY_START_SECONDS = 4
"""Through etcd, 100 workers take so much longer to open their sessions and scan the queue."""


def measure(
    nodes: Nodes, load: Generator, kind: str, workers: int, length: float
) -> tuple[float, float]:
    """The jobs a second, and the CPU of the nodes and their database for each in ms."""

    def ask(line: str) -> int:
        load.ask(line)
        return int(load.answer(2 * length))

    is_idle = kind == "idle"
    ask(f"fill {0 if is_idle else int(BUSY_PER_SECOND_MAX * (length + 2))}")
    ask(f"start {workers} {'' if is_idle else 'count'}")
    if is_idle and nodes.database:
        ask(f"run {GATEWAY_START_SECONDS}")
    before, jobs = nodes.cpu_seconds(), max(2, int(length * IDLE_PER_SECOND))
    done = ask(f"put {jobs} {IDLE_PER_SECOND}" if is_idle else f"run {length}")
    cpu = nodes.cpu_seconds() - before
    ask("stop")
    if not done:
        raise Failed(f"{workers} {kind} workers have done no job")
    return done / length, cpu * 1000 / done


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", metavar="COMMIT", help="measure this one, too")
    parser.add_argument("--seconds", type=seconds, default=5.0, help="for each row and round (5)")
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 100), metavar="N")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    results: dict[tuple[str, str, int], list[tuple[float, float]]] = {}
    with script(), ExitStack() as stack:
        commits = ["", *filter(None, [options.beside])]
        clusters = {
            each: stack.enter_context(Nodes.running(commit=each, engine=options.engine))
            for each in commits
        }
        loads = {c: nodes.generator("queue_load", nodes.peers) for c, nodes in clusters.items()}
        for _ in range(options.rounds):
            for kind, workers in ROWS:
                for commit, nodes in clusters.items():
                    result = measure(nodes, loads[commit], kind, workers, options.seconds)
                    results.setdefault((commit, kind, workers), []).append(result)
    print(f"{'':<26}{'jobs/s':>8}{'ratio':>7}{'CPU ms':>8}{'ratio':>7}")
    few: dict[tuple[str, str], tuple[float, float]] = {}
    for (commit, kind, workers), each in sorted(results.items()):
        rate, cpu = map(median, zip(*each, strict=True))
        few_rate, few_cpu = few.setdefault((commit, kind), (rate, cpu))
        name = f"{workers} {kind} {commit}"
        print(f"{name:<26}{rate:>8.0f}{rate / few_rate:>7.2f}{cpu:>8.1f}{cpu / few_cpu:>7.2f}")
    print(f"\n{about}")


if __name__ == "__main__":
    main()
