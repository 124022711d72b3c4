"""Compares direct calls with calls through the I/O thread, in alternating rounds of one process."""

from __future__ import annotations

import argparse
from collections.abc import Callable
from resource import RUSAGE_SELF, getrusage
from statistics import median
from time import monotonic, process_time

from harness.machine import facts
from harness.nodes import Nodes
from harness.script import script, seconds, span
from kvtwist.blocking import Client

FIGURES = ("calls a second", "client's CPU, µs", "client's sleeps")


def measure(
    method: Callable[..., object], kv: Client, values: list[bytes], length_seconds: float
) -> tuple[float, ...]:
    """Return the `FIGURES`. The last two are for one call."""
    began, cpu, sleeps, count = monotonic(), process_time(), getrusage(RUSAGE_SELF).ru_nvcsw, 0
    while (elapsed := monotonic() - began) < length_seconds or not count:
        method(kv, b"key%d" % (count % 200), *values)
        count += 1
    cpu, sleeps = process_time() - cpu, getrusage(RUSAGE_SELF).ru_nvcsw - sleeps
    return count / elapsed, 1e6 * cpu / count, sleeps / count


def main() -> None:
    parser = argparse.ArgumentParser(description="Blocking calls, direct and through the thread")
    parser.add_argument("--seconds", type=seconds, default=1.0, help="for each measurement (1)")
    parser.add_argument("--rounds", type=int, default=11, metavar="N", help="(11)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds is at least 1")
    about = facts()
    with script(), Nodes.running(3, "--groups=each") as nodes, Client(nodes.peers) as kv:
        nodes.load(keys=1).fill(1)  # it waits until the leaders are in place
        print(f"{'':22}{'thread':>10}{'direct':>10}  ratio (range)")
        for name, values in (("put", [b"v" * 100]), ("get", [])):
            direct = getattr(Client, name)
            measure(direct, kv, values, options.seconds)
            ways = [direct.__wrapped__, direct] * options.rounds
            rounds = [measure(way, kv, values, options.seconds) for way in ways]
            for title, figures in zip(FIGURES, zip(*rounds, strict=True), strict=True):
                old, new = figures[::2], figures[1::2]
                ratios = [after / before for before, after in zip(old, new, strict=True)]
                medians = f"{median(old):>10.2f}{median(new):>10.2f}{median(ratios):>7.2f}"
                print(f"{name} {title:<18}{medians} ({span(ratios, '.2f')})")
    print(about)


if __name__ == "__main__":
    main()
