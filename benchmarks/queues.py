"""Measures a queue on three durable nodes or through gateways, beside plain puts.

Each worker is a process with an asyncio client and one request in flight. A job is taken and done;
it was put before. The rows take turns, and the table has the medians. At the end the workers drain
the long backlog, which shows what the tombstones of finished jobs cost.
"""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import resource
import time
from contextlib import suppress
from random import randrange
from statistics import median

from harness.databases import add_engine_option
from harness.generator import KEY_FORMAT, KEYS, REQUEST_SECONDS_MAX
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import script, seconds
from kvtwist.aio import Client, Increment

VALUE = b"v" * 100
SHORT = 3000
AT_ONCE = 200
START_SECONDS = 0.5
DRAIN_SECONDS_MAX = 900.0
OTHER_TAG = "job with Increment, other tag"
ROWS = {
    "put": ("", ""),
    "job": ("short", ""),
    "job, long backlog": ("long", ""),
    "job with Increment, same tag": ("short", "{short}:count"),
    OTHER_TAG: ("short", "count"),
}
"""The queue, and the counter of ``done``."""


async def fill(peers: str, name: str, wanted: int) -> None:
    async with Client(peers, timeout_seconds=REQUEST_SECONDS_MAX) as kv:
        jobs = kv.queue(name)
        for _ in range(await jobs.count(), wanted, AT_ONCE):
            await asyncio.gather(*(jobs.put(VALUE) for _ in range(AT_ONCE)))


async def _work(peers: str, name: str, counter: str, start: float, length: float) -> float:
    async with Client(peers) as kv:
        await kv.put_many({KEY_FORMAT % each: VALUE for each in range(100)})  # opens the sessions
        jobs, done, last = kv.queue(name or "unused"), 0, start
        await asyncio.sleep(start - time.monotonic())
        with suppress(TimeoutError):
            while last < start + length:
                if name:
                    async with jobs.take(wait_seconds=0.5) as job:
                        await job.done(*[Increment(counter)] * bool(counter))
                else:
                    await kv.put(KEY_FORMAT % randrange(KEYS), VALUE)
                done, last = done + 1, time.monotonic()
        return done / (last - start) if done else 0.0


def work(peers: str, name: str, counter: str, start: float, length: float) -> tuple[float, int]:
    """The rate, and the peak memory of this process in KiB."""
    rate = asyncio.run(_work(peers, name, counter, start, length))
    return rate, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--workers", type=int, default=8, choices=range(1, 33), metavar="N", help="(8)")
    add("--backlog", type=int, default=100_000, metavar="N", help="of the long queue (100000)")
    add("--rounds", type=int, default=5, choices=range(1, 100), metavar="N", help="(5)")
    add("--seconds", type=seconds, default=2.0, metavar="S", help="for each row and round (2)")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    rows = dict(ROWS)
    if options.engine:
        del rows[OTHER_TAG]
        print(f"without '{OTHER_TAG}': a gateway has one partition")
    rates: dict[str, list[float]] = {}
    peaks: list[int] = []
    context = multiprocessing.get_context("spawn")
    with (
        script(),
        context.Pool(options.workers) as pool,
        Nodes.running(engine=options.engine) as nodes,
    ):

        def measure(row: str, name: str, counter: str, length: float) -> None:
            if name:
                asyncio.run(fill(nodes.peers, name, options.backlog if name == "long" else SHORT))
            task = nodes.peers, name, counter, time.monotonic() + START_SECONDS, length
            results = pool.starmap(work, [task] * options.workers, chunksize=1)
            rates.setdefault(row, []).append(sum(rate for rate, _ in results))
            peaks.extend(peak for _, peak in results)

        asyncio.run(fill(nodes.peers, "long", options.backlog))
        for _ in range(options.rounds):
            for row, (name, counter) in rows.items():
                measure(row, name, counter, options.seconds)
        measure("job, whole long backlog", "long", "", DRAIN_SECONDS_MAX)
    print(f"{'':<32}{'done/s':>8}{'ratio':>7}{'lowest':>8}{'highest':>8}")
    for row, each in rates.items():
        rate, base = median(each), median(rates["put"])
        print(f"{row:<32}{rate:>8,.0f}{rate / base:>7.2f}{min(each):>8,.0f}{max(each):>8,.0f}")
    print(f"\nlargest worker: {max(peaks) * 1024 / 1e6:.0f} MB", about, sep="\n")


if __name__ == "__main__":
    main()
