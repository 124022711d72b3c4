"""Compares the three forms of the client with each other, and asyncio with ``redis.asyncio``.

    python benchmarks/forms.py [--seconds S] [--rounds N] [--out DIR]

``benchmarks/README.md`` explains the measurement.
"""

from __future__ import annotations

import argparse
import asyncio
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults

from harness.machine import facts
from harness.nodes import Nodes
from harness.options import RESULTS, progress, seconds
from _peers import Missing, start_redis
from harness.processes import Processes, ended_by_signals
from _report import footer
from kvtwist import aio, blocking
from kvtwist.client import Client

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
    parser.add_argument("--out", type=Path, default=RESULTS, metavar="DIR", help="for the results")
    parser.add_argument("--measure", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.measure:
        form, port, in_flight = options.measure
        measure(form, int(port), options.seconds, int(in_flight))
        return
    with ended_by_signals(), ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kvtwist-"))
        processes = Processes(stack, Path(directory))
        (port,) = Nodes(processes, 1, ("--memory",)).ports
        cases = {
            "Twisted, 64 in flight": ("twisted", port, IN_FLIGHT),
            "asyncio, 64 in flight": ("aio", port, IN_FLIGHT),
            "Twisted, one at a time": ("twisted", port, 1),
            "asyncio, one at a time": ("aio", port, 1),
            "blocking, one at a time": ("blocking", port, 1),
        }
        try:
            redis: Any = start_redis(processes)
            cases["redis.asyncio, 64 in flight"] = ("redis", redis.port, IN_FLIGHT)
        except Missing as reason:
            print(f"without Redis: {reason}")
        results: dict[str, list[float]] = {title: [] for title in cases}
        for number in range(options.rounds):
            for title, case in cases.items():
                progress(f"round {number + 1}: {title}")
                command = (sys.executable, __file__, f"--seconds={options.seconds}", "--measure")
                words = map(str, case)
                ended = subprocess.run((*command, *words), capture_output=True, check=True)
                results[title].append(float(ended.stdout))
    progress("")
    write(results, options)


def write(results: dict[str, list[float]], options: argparse.Namespace) -> None:
    """Print the table, and write it to the directory of results."""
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
    text = "\n".join(lines) + "\n" + footer(facts())
    print(text)
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "forms.txt").write_text(text + "\n")


if __name__ == "__main__":
    main()
