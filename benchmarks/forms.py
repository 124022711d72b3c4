"""Compares the three forms of the client with each other, and asyncio with ``redis.asyncio``."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable
from importlib.util import find_spec
from statistics import median
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from harness.machine import facts
from harness.nodes import Nodes
from harness.script import progress, script, seconds
from kvtwist import aio, blocking
from kvtwist.client import Client
from peers.redis_server import start_redis

IN_FLIGHT = 64
VALUE = b"x" * 100

Call = Callable[[], Awaitable[Any]]


async def asked(call: Call, length_seconds: float, in_flight: int) -> float:
    """How many calls a second are answered on an asyncio loop."""
    end, count = time.monotonic() + length_seconds, 0

    async def ask() -> None:
        nonlocal count
        while time.monotonic() < end:
            await call()
            count += 1

    began = time.monotonic()
    await asyncio.gather(*(ask() for _ in range(in_flight)))
    return count / (time.monotonic() - began)


async def measure_aio(port: int, length_seconds: float, in_flight: int) -> float:
    async with aio.Client(f":{port}") as kv:
        await kv.put("key", VALUE)
        return await asked(lambda: kv.get("key"), length_seconds, in_flight)


async def measure_redis(port: int, length_seconds: float, in_flight: int) -> float:
    from redis.asyncio import Redis

    async with Redis(port=port) as redis:
        await redis.set("key", VALUE)
        return await asked(lambda: redis.get("key"), length_seconds, in_flight)


async def measure_twisted(reactor: Any, port: int, length_seconds: float, in_flight: int) -> float:
    client = Client(reactor, f":{port}")
    await client.put("key", VALUE)
    end, count = time.monotonic() + length_seconds, 0

    async def ask() -> None:
        nonlocal count
        while time.monotonic() < end:
            await client.get("key")
            count += 1

    began = time.monotonic()
    await gatherResults([Deferred.fromCoroutine(ask()) for _ in range(in_flight)])
    await client.close()
    return count / (time.monotonic() - began)


def measure_blocking(port: int, length_seconds: float) -> float:
    with blocking.Client(f":{port}") as kv:
        kv.put("key", VALUE)
        end, count, began = time.monotonic() + length_seconds, 0, time.monotonic()
        while time.monotonic() < end:
            kv.get("key")
            count += 1
        return count / (time.monotonic() - began)


def measure(form: str, port: int, length_seconds: float, in_flight: int) -> None:
    """Print how many gets a second one form of the client makes."""
    if form == "twisted":

        async def main(reactor: Any) -> None:
            print(await measure_twisted(reactor, port, length_seconds, in_flight))

        task.react(lambda reactor: Deferred.fromCoroutine(main(reactor)))
    elif form == "blocking":
        print(measure_blocking(port, length_seconds))
    else:
        function = measure_aio if form == "aio" else measure_redis
        print(asyncio.run(function(port, length_seconds, in_flight)))


def main() -> None:
    parser = argparse.ArgumentParser(description="The forms of the client")
    parser.add_argument("--seconds", type=seconds, default=2.0, help="for each measurement (2)")
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="(5)")
    parser.add_argument("--measure", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.measure:
        form, port, in_flight = options.measure
        measure(form, int(port), options.seconds, int(in_flight))
        return
    about = facts()
    with script(), Nodes.running(1, "--memory") as nodes:
        (port,) = nodes.ports
        cases = {
            "Twisted, 64 in flight": ("twisted", port, IN_FLIGHT),
            "asyncio, 64 in flight": ("aio", port, IN_FLIGHT),
            "Twisted, one at a time": ("twisted", port, 1),
            "asyncio, one at a time": ("aio", port, 1),
            "blocking, one at a time": ("blocking", port, 1),
        }
        if shutil.which("redis-server") and find_spec("redis"):
            _, redis_port = start_redis(nodes, is_durable=False)
            cases["redis.asyncio, 64 in flight"] = ("redis", redis_port, IN_FLIGHT)
        else:
            print("without Redis: install redis-server, and pip install redis")
        results: dict[str, list[float]] = {title: [] for title in cases}
        for number in range(options.rounds):
            for title, case in cases.items():
                progress(f"round {number + 1}: {title}")
                command = (sys.executable, __file__, f"--seconds={options.seconds}", "--measure")
                words = map(str, case)
                ended = subprocess.run((*command, *words), capture_output=True, check=True)
                results[title].append(float(ended.stdout))
    progress("")
    print(table(results), about, sep="\n")


def table(results: dict[str, list[float]]) -> str:
    gets = {title: median(rounds) for title, rounds in results.items()}
    lines = [f"{title:<28} {value:>9,.0f} gets a second" for title, value in gets.items()]
    asyncio_gets = gets["asyncio, 64 in flight"]
    lines.append("")
    lines.append(f"asyncio / Twisted: {asyncio_gets / gets['Twisted, 64 in flight']:.2f}")
    if "redis.asyncio, 64 in flight" in gets:
        ratio = asyncio_gets / gets["redis.asyncio, 64 in flight"]
        lines.append(f"asyncio / redis.asyncio: {ratio:.2f}")
    more_ms = 1000 / gets["blocking, one at a time"] - 1000 / gets["Twisted, one at a time"]
    lines.append(f"a blocking call takes {more_ms:.2f} ms longer than one with Twisted")
    return "\n".join(lines)


if __name__ == "__main__":
    main()
