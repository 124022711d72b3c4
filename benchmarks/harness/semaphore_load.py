"""Callers that share a semaphore: ``python -m harness.semaphore_load PEERS``.

It reads lines ``LIMIT CALLERS SECONDS``, and answers with the part of that time in which the
permits were in use, and the longest wait.
"""

from __future__ import annotations

import asyncio
import json
import sys
from time import monotonic

from harness.generator import REQUEST_SECONDS_MAX
from kvtwist.aio import Client

HOLD_SECONDS = 0.2


async def measure(peers: str, limit: int, callers: int, seconds: float) -> tuple[float, float]:
    used: list[float] = []
    waits: list[float] = []

    async def call(kv: Client, end: float) -> None:
        while (began := monotonic()) < end:
            async with kv.semaphore(f"permits-{limit}", limit):
                if (taken := monotonic()) < end:
                    await asyncio.sleep(HOLD_SECONDS)
                    used.append(min(end, monotonic()) - taken)
                waits.append(min(end, taken) - began)

    async with Client(peers, timeout_seconds=REQUEST_SECONDS_MAX) as kv:
        await kv.delete(f"permits-{limit}")  # opens the session
        end = monotonic() + seconds
        await asyncio.gather(*(call(kv, end) for _ in range(callers)))
    return sum(used) / limit / seconds, max(waits)


if __name__ == "__main__":
    for question in sys.stdin:
        limit, callers, seconds = question.split()
        answer = asyncio.run(measure(sys.argv[1], int(limit), int(callers), float(seconds)))
        print(json.dumps(answer), flush=True)
