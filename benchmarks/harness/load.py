"""The load generator with the Twisted client: ``python -m harness.load PEERS KEYS [TTL_SECONDS]``.

`harness.generator` explains what it reads and answers. The TTL is for puts of single keys,
and for ``fill``.
"""

from __future__ import annotations

import json
import math
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import cycle, islice, takewhile
from random import randbytes, random, sample
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThread

from harness.cluster import Cluster, put_all, wait_for_layout
from harness.generator import KEY_FORMAT, KEYS_PER_READ, MIX_PUT_SHARE, REQUEST_SECONDS_MAX
from harness.script import react
from kvtwist.client import Client, Get, Put
from kvtwist.core import ring
from kvtwist.core.cluster.topology import PARTITIONS_DEFAULT
from kvtwist.errors import KvtwistError

KEYS_PER_FILL = 500


async def measure(
    call: Callable[[int], Awaitable[object]], numbers: Iterator[int], in_flight: int
) -> dict[str, object]:
    """Call with each number, with *in_flight* calls at any time. Return a `Sample` as a dict."""
    clock = time.monotonic
    latencies: list[float] = []
    error = ""

    async def caller() -> None:
        nonlocal error
        try:
            for number in numbers:
                begun = clock()
                if await call(number) is None:
                    error = "a key has no value"
                    return
                latencies.append(clock() - begun)
        except KvtwistError as reason:
            error = f"{type(reason).__name__}: {reason}"

    started = clock()
    await gatherResults([Deferred.fromCoroutine(caller()) for _ in range(in_flight)])
    return {"latencies": latencies, "seconds": clock() - started, "error": error}


def random_numbers(keys: int, seconds: float) -> Iterator[int]:
    """Yield the numbers of random keys until the time is over."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield int(random() * keys)


async def pair_writer(
    client: Client, operation: str, keys: int, value: bytes
) -> Callable[[int], Awaitable[object]]:
    """A call that puts the key with a number, and one or two others."""
    count = (await client.topology()).settings.partitions
    # A cluster with one partition gets the same pairs as one with the default.
    partition_of = partial(ring.partition_of, partitions=count if count > 1 else PARTITIONS_DEFAULT)
    write = client.batch if operation == "batch" else client.transaction

    def pair(number: int) -> tuple[Put, Put]:
        key = KEY_FORMAT % number
        other = b"{%s}" % key
        while operation in ("across", "hot", "sale") and partition_of(other) == partition_of(key):
            other = KEY_FORMAT % int(random() * keys)
        return Put(key, value), Put(other, value)

    hot = pair(0)
    if operation == "sale":
        return lambda number: write(*hot, Put(KEY_FORMAT % number, value))
    return lambda number: write(*(hot if operation == "hot" else pair(number)))


async def switch(reactor: Any, client: Client, keys: int, question: str) -> dict[str, object]:
    """Put while the layout is switched."""
    _, value_bytes, in_flight, seconds = question.split()
    value, is_over = b"v" * int(value_bytes), False
    is_shared = not (await client.topology()).is_shared
    numbers = takewhile(lambda _: not is_over, random_numbers(keys, math.inf))
    puts = measure(lambda number: client.put(KEY_FORMAT % number, value), numbers, int(in_flight))
    putting = Deferred.fromCoroutine(puts)
    await client.change_map("set", "groups", "one" if is_shared else "each")
    await wait_for_layout(reactor, client, is_shared)
    await deferLater(reactor, float(seconds))
    is_over = True
    return await putting


def compound_calls(
    client: Client, keys: int, value: bytes
) -> dict[str, Callable[[int], Awaitable[object]]]:
    """Return the calls that read many keys or need several requests, by their operation."""
    lock_numbers, queue = cycle(range(keys)), client.queue("jobs")

    async def listing(number: int) -> object:
        prefix = (KEY_FORMAT % number)[:-2]
        return len([item async for item in client.scan(prefix)]) == 100 or None

    async def read(_: int) -> object:
        numbers = sample(range(keys), KEYS_PER_READ)
        return all(await client.transaction(*(Get(KEY_FORMAT % each) for each in numbers))) or None

    async def many(_: int) -> object:
        numbers = sample(range(keys), KEYS_PER_READ)
        found = await client.get_many([KEY_FORMAT % each for each in numbers])
        return all(found.values()) or None

    async def lock(_: int) -> object:
        async with client.lock(f"lock:{next(lock_numbers)}"):
            return True

    async def job(_: int) -> object:
        await queue.put(value)
        async with queue.take() as taken:
            await taken.done()
        return True

    return {"read": read, "scan": listing, "many": many, "lock": lock, "job": job}


async def answer(
    client: Client, keys: int, ttl_seconds: float | None, question: str
) -> dict[str, object]:
    """Make the measurement that a line asks for."""
    operation, value_bytes, in_flight, seconds = question.split()
    value = b"v" * int(value_bytes)

    def fill(first: int) -> Awaitable[object]:
        numbers = range(first, min(first + KEYS_PER_FILL, keys))
        values = {KEY_FORMAT % number: value for number in numbers}
        return put_all(client, values, is_gateway, ttl_seconds)

    def put_random(number: int) -> Awaitable[object]:
        return client.put(KEY_FORMAT % number, randbytes(len(value)), ttl_seconds=ttl_seconds)

    async def get_and_put(number: int) -> object:
        return await client.get(KEY_FORMAT % number) and await put_random(number)

    if operation == "counted":
        numbers = islice(random_numbers(keys, math.inf), int(seconds))
        return await measure(put_random, numbers, int(in_flight))
    calls = compound_calls(client, keys, value) | {"get-put": get_and_put}
    if operation in calls:
        return await measure(calls[operation], random_numbers(keys, float(seconds)), int(in_flight))
    if operation == "fill":
        is_gateway = bool((await client.topology()).engine)
        return await measure(fill, iter(range(0, keys, KEYS_PER_FILL)), int(in_flight))
    if operation in ("batch", "local", "across", "hot", "sale"):
        pair = await pair_writer(client, operation, keys, value)
        return await measure(pair, random_numbers(keys, float(seconds)), int(in_flight))
    put_share = {"put": 1.0, "get": 0.0, "mix": MIX_PUT_SHARE}[operation]

    def call(number: int) -> Awaitable[object]:
        key = KEY_FORMAT % number
        if random() < put_share:
            return client.put(key, value, ttl_seconds=ttl_seconds)
        return client.get(key)

    return await measure(call, random_numbers(keys, float(seconds)), int(in_flight))


async def main(reactor: Any, peers: str, keys: str, ttl: str = "") -> None:
    """Wait until leadership is balanced, then answer until standard input closes."""
    client = Client(reactor, peers, timeout_seconds=REQUEST_SECONDS_MAX)
    ttl_seconds = float(ttl) if ttl else None
    cluster = Cluster(reactor, client, peers)
    await cluster.settled()
    while question := await deferToThread(sys.stdin.readline):
        result: dict[str, object] = {}
        if question.startswith("shared"):
            await wait_for_layout(reactor, client, is_shared=True)
            await cluster.settled()
        elif question.startswith("switch"):
            result = await switch(reactor, client, int(keys), question)
            await cluster.settled()
        else:
            result = await answer(client, int(keys), ttl_seconds, question)
        print(json.dumps(result), flush=True)


if __name__ == "__main__":
    react(main, *sys.argv[1:])
