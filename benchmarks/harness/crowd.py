"""Compares few clients with many, for the same callers, on servers that lack CPU time.

The servers share one core with some busy processes, and the clients have the other cores.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, suppress

from harness.generator import KEYS, Generator
from harness.nodes import Nodes
from harness.script import Failed, progress
from kvtwist.testing.processes import Processes
from peers import etcd

FEW_CLIENTS = 3
CALLERS = 3000
VALUE_BYTES = 100
BUSY_PROCESSES = 6


def lines(options: argparse.Namespace) -> Iterator[str]:
    """Measure each store. Yields the report."""
    if len(os.sched_getaffinity(0)) < 2:
        raise Failed("the crowd needs two cores")
    with ExitStack() as stack:
        program = etcd.build(stack)
        yield f"{'crowd':<18}{'clients':>8}{'done/s':>9}{'of few':>8}{'NotDone':>9}{'unknown':>9}"
        for commit in ("", *filter(None, [options.beside])):
            with Nodes.running(commit=commit) as nodes:
                nodes.kvcli("status", "--wait")
                load = nodes.generator("crowd_load", nodes.peers)
                yield from _rows(commit or "kvtwist", nodes.node_pids, load, options)
        members = etcd.start(stack)
        load = etcd.load(stack, program, "leader", members, KEYS)
        yield from _rows("etcd", [each.pid for each in members.members], load, options)
    progress("")


def _rows(
    title: str, servers: Sequence[int], load: Generator, options: argparse.Namespace
) -> Iterator[str]:
    first, *others = sorted(os.sched_getaffinity(0))
    _pin([load.pid], others)
    _pin(servers, [first])
    rates, seconds = [], 4 * options.timeout
    for clients in (FEW_CLIENTS, options.crowd):
        progress(f"{title}: {clients} clients")
        load.ask(f"crowd {VALUE_BYTES} {clients} 1 {clients} {options.timeout}")  # connects them
        load.answer(clients)
        with closing(Processes(nodes=0)) as busy:
            for number in range(BUSY_PROCESSES):
                spinning = busy.run((sys.executable, "-c", "while True: pass"), f"busy-{number}")
                _pin([spinning.pid], [first])
            load.ask(f"crowd {VALUE_BYTES} {CALLERS} {seconds} {clients} {options.timeout}")
            counts = load.answer(seconds + options.timeout)
        rates.append(counts["done"] / seconds)
        if not rates[0]:
            raise Failed(f"no put of {clients} clients succeeded")
        yield (
            f"{title:<18}{clients:>8}{rates[-1]:>9,.0f}{rates[-1] / rates[0]:>8.2f}"
            f"{counts['not_done']:>9,}{counts['unknown'] / max(1, sum(counts.values())):>9.2%}"
        )


def _pin(pids: Sequence[int], cores: Sequence[int]) -> None:
    for pid in pids:
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread), cores)
