"""The load generator for the crowd of `overload.py`: many clients in one process.

    python -m harness.crowd_load PEERS

Like ``peers/etcdload``, it reads lines ``crowd VALUE_BYTES CALLERS SECONDS CLIENTS TIMEOUT``. Each
caller repeats a put. The answer counts the puts that were done within SECONDS, and all failures.
"""

from __future__ import annotations

import json
import sys
from random import randrange
from typing import Any

from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.internet.threads import deferToThread

from harness.generator import KEY_FORMAT, KEYS, REQUEST_SECONDS_MAX
from harness.script import react
from kvtwist.client import Client
from kvtwist.errors import NotDone, OutcomeUnknown

WARM_UP_KEYS = 100
"""Enough to open a session in each partition."""


async def measure(
    reactor: Any, callers: list[Client], value: bytes, seconds: float
) -> dict[str, int]:
    counts, end = {"done": 0, "not_done": 0, "unknown": 0}, reactor.seconds() + seconds

    async def repeat(client: Client) -> None:
        while reactor.seconds() < end:
            try:
                await client.put(KEY_FORMAT % randrange(KEYS), value)
                counts["done"] += reactor.seconds() < end
            except NotDone:
                counts["not_done"] += 1
            except OutcomeUnknown:
                counts["unknown"] += 1

    await gatherResults([ensureDeferred(repeat(each)) for each in callers])
    return counts


async def main(reactor: Any, peers: str) -> None:
    """Answer until standard input closes. Clients stay connected between the lines."""
    clients: list[Client] = []
    while question := await deferToThread(sys.stdin.readline):
        _, value_bytes, callers, seconds, count, timeout = question.split()
        while len(clients) < int(count):
            clients.append(Client(reactor, peers, timeout_seconds=float(timeout)))
            records = {KEY_FORMAT % number: b"" for number in range(WARM_UP_KEYS)}
            await clients[-1].with_timeout(REQUEST_SECONDS_MAX).put_many(records)
        each = [clients[number % int(count)] for number in range(int(callers))]
        counts = await measure(reactor, each, b"v" * int(value_bytes), float(seconds))
        print(json.dumps(counts), flush=True)


if __name__ == "__main__":
    react(main, *sys.argv[1:])
