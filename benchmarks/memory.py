"""Shows whether the memory of nodes levels off under a mix of calls, while their data stays small.

Keys with a TTL, locks, jobs and clients are new each time, so whatever a node keeps for one of them
adds up. A node keeps a client's retry session for ten minutes, so a run must be longer than that.
RocksDB's block cache fills late, unless it is small. The cache of scanned ranges takes over a
million calls.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from collections.abc import Iterator
from random import randbytes, randrange

from harness.generator import REQUEST_SECONDS_MAX
from harness.machine import facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import script
from kvtwist.aio import Client, Get, Increment
from kvtwist.storage.engine import BLOCK_CACHE_BYTES

KEYS = 20_000
VALUE_BYTES = 400
TTL_SECONDS = 5
CALLERS = 32
ROWS = 20
ROUNDS_PER_CLIENT = 20


def any_key() -> str:
    return f"data:{randrange(KEYS)}"


async def run_round(kv: Client, number: int, queue: str) -> int:
    """Make one call of each kind, and return their number."""
    await kv.put(any_key(), randbytes(VALUE_BYTES))
    await kv.get(any_key())
    await kv.get(f"absent:{number}")
    await kv.put(f"session:{number}", randbytes(VALUE_BYTES), ttl_seconds=TTL_SECONDS)
    entries = {f"cache:{number}:{each}": randbytes(VALUE_BYTES) for each in range(4)}
    await kv.put_many(entries, ttl_seconds=TTL_SECONDS)
    await kv.transaction(*(Increment(f"account:{randrange(1000)}", each) for each in (1, -1)))
    await kv.transaction(Get(any_key()), Get(any_key()))
    async with kv.lock(f"lock:{number}"):
        pass
    jobs = kv.queue(queue)
    await jobs.put(randbytes(VALUE_BYTES))
    async with jobs.take() as job:
        await job.done()
    return 12


async def run_short_lived_client(peers: str, number: int) -> int:
    """Connect, watch, write, scan and disconnect. Return the number of calls."""
    key = f"client:{number}:"
    async with Client(peers, timeout_seconds=REQUEST_SECONDS_MAX) as kv, kv.watch(key) as changes:
        await kv.put(key, "", ttl_seconds=TTL_SECONDS)
        await anext(changes)
        async for _ in kv.scan(any_key(), limit=10):
            pass
    return 3


async def measure(nodes: Nodes, rounds: int) -> None:
    calls, began = 0, time.monotonic()

    async def call(kv: Client, numbers: Iterator[int], queue: str) -> None:
        nonlocal calls
        for number in numbers:
            made = await run_round(kv, number, queue)
            if number % ROUNDS_PER_CLIENT == 0:
                made += await run_short_lived_client(nodes.peers, number)
            calls += made

    def print_row() -> None:
        sizes = "".join(f"{take_peak_rss_bytes(pid) / 1e6:>6.0f}" for pid in nodes.node_pids)
        print(f"{calls:>10,}{time.monotonic() - began:>9.0f}{sizes}", flush=True)

    print(f"{'calls':>10}{'seconds':>9}   peak RSS of each node since the last row, MB")
    print_row()
    async with Client(nodes.peers, timeout_seconds=REQUEST_SECONDS_MAX) as kv:
        for row in range(ROWS):
            numbers = iter(range(rounds * row // ROWS, rounds * (row + 1) // ROWS))
            await asyncio.gather(*(call(kv, numbers, f"jobs-{each}") for each in range(CALLERS)))
            print_row()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--nodes", type=int, default=3, choices=range(1, 10), metavar="N", help="(3)")
    add("--rounds", type=int, default=100_000, metavar="N", help="of 12 calls each (100,000)")
    add("--cache-bytes", type=int, default=BLOCK_CACHE_BYTES, metavar="N", help="(64 MiB)")
    options, about = parser.parse_args(), facts()
    with script(), Nodes.running(options.nodes, f"--cache-bytes={options.cache_bytes}") as nodes:
        asyncio.run(measure(nodes, options.rounds))
    print(about)


if __name__ == "__main__":
    main()
