"""Measures reads of prefixes that are large, busy or many, on three nodes or through gateways.

scan      the servers' CPU for a scan of 100 keys, with 1 and 64 in flight
snapshot  snapshots of 100,000 keys while 1, 8 and 256 writers put one of them
folders   each level of Vault's leases through the HTTP proxy, with 260,000 of them
busy      ?recurse and its blocking query on 5,000 keys, under 200 writes a second
herd      1,000 watchers of different prefixes start at once, beside one client that lists
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import re
import resource
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, asynccontextmanager
from statistics import median
from time import monotonic
from typing import NamedTuple, TypeVar
from urllib.request import urlopen

from harness.cluster import put_all
from harness.databases import add_engine_option
from harness.generator import KEY_FORMAT
from harness.machine import cpu_seconds, facts, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds
from kvtwist import aio
from kvtwist.testing.processes import free_ports
from peers import consul
from tests.interop.servers import Server

VALUE = b"v" * 100
SNAPSHOT_KEYS = 100_000
LEASES = 260_000
LEASE_FOLDER = "vault/sys/expire/id/auth/approle/login/"
BUSY_KEYS, WRITES_PER_SECOND = 5000, 200
WATCHERS, WATCH_SECONDS = 1000, 8

_Result = TypeVar("_Result")


class Reply(NamedTuple):
    status: int
    consul_index: int
    body: bytes
    seconds: float


class Http:
    """One keep-alive connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def call(self, method: str, path: str, body: bytes = b"") -> Reply:
        began, head = monotonic(), f"{method} /v1/kv/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\n"
        self._writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
        lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().lower()
        fields = dict(re.findall(r"\n(content-length|x-consul-index): (\d+)", lines))
        data = await self._reader.readexactly(int(fields["content-length"]))
        index = int(fields.get("x-consul-index", 0))
        return Reply(int(lines[9:12]), index, data, monotonic() - began)


@asynccontextmanager
async def http(proxy: Server) -> AsyncIterator[Http]:
    reader, writer = await asyncio.open_connection("127.0.0.1", proxy.port)
    try:
        yield Http(reader, writer)
    finally:
        writer.close()


async def fill(nodes: Nodes, keys: Iterable[str]) -> None:
    names, is_gateway = [each.encode() for each in keys], nodes.database is not None
    async with aio.Client(nodes.peers, timeout_seconds=60) as client:
        for at in range(0, len(names), 5000):
            progress(f"{at:,} of {len(names):,} keys")
            parts = (dict.fromkeys(names[at + n : at + 5000 : 4], VALUE) for n in range(4))
            await asyncio.gather(*(put_all(client, each, is_gateway) for each in parts))


def scaled(number: int, options: argparse.Namespace) -> int:
    return int(number * options.percent // 100)


async def timed(work: Awaitable[object]) -> float:
    began = monotonic()
    await work
    return monotonic() - began


async def repeat(
    call: Callable[[], Awaitable[_Result]], is_on: Callable[[], bool]
) -> list[_Result]:
    results = []
    while is_on():
        results.append(await call())
    return results


def summary(replies: list[Reply]) -> str:
    failed = sum(each.status != 200 for each in replies)
    return f"{len(replies):,}, {failed} failed; {times([each.seconds for each in replies])}"


def times(all_seconds: list[float]) -> str:
    return f"p50 {median(all_seconds) * 1000:,.0f} ms, slowest {max(all_seconds) * 1000:,.0f} ms"


def scan(options: argparse.Namespace) -> Iterator[str]:
    with ExitStack() as stack:
        commits = ["", *filter(None, [options.beside])]
        clusters = [
            stack.enter_context(Nodes.running(commit=each, engine=options.engine))
            for each in commits
        ]
        loads = [each.load() for each in clusters]
        for load in loads:
            load.fill(len(VALUE))
        for in_flight in (1, 64):
            costs: list[list[float]] = [[] for _ in clusters]
            for _ in range(options.rounds):
                for nodes, load, own in zip(clusters, loads, costs, strict=True):
                    before = nodes.cpu_seconds()
                    count = len(load.measure("scan", 0, in_flight, options.seconds).latencies)
                    own.append((nodes.cpu_seconds() - before) * 1000 / count)
            here, *beside = map(median, costs)
            rest = "".join(f"; {options.beside} {e:.2f} ms, ratio {here / e:.2f}" for e in beside)
            yield f"scan, {in_flight} in flight: {here:.2f} ms of the servers' CPU{rest}"


async def snapshot(nodes: Nodes, options: argparse.Namespace) -> AsyncIterator[str]:
    """The writers are in another process."""
    keys = scaled(SNAPSHOT_KEYS, options)
    await fill(nodes, ((KEY_FORMAT % at).decode() for at in range(keys)))
    load, length = nodes.load(keys=1), options.rounds * options.seconds
    load.fill(len(VALUE))
    async with aio.Client(nodes.peers, timeout_seconds=60) as reader:

        async def read() -> None:
            if len([item async for item in reader.scan("key:", snapshot=True)]) != keys:
                raise Failed("a snapshot has other keys")

        for writers in (0, 1, 8, 256):
            load.ask(f"put {len(VALUE)} {writers} {length}")
            end, took = monotonic() + length, []
            while monotonic() < end:
                took.append(await timed(read()))
            written = load.sample(length).latencies
            rest = f"; {len(written):,} puts, {times(written)}" if writers else ""
            yield f"snapshot, {writers} writers: {times(took)}{rest}"


async def folders(nodes: Nodes, options: argparse.Namespace) -> AsyncIterator[str]:
    names = (hashlib.sha256(b"%d" % at).hexdigest() for at in range(scaled(LEASES, options)))
    await fill(nodes, (f"{LEASE_FOLDER}h{name}" for name in names))
    proxy = start_proxy(nodes)
    async with http(proxy) as connection:
        for cut in [0, *(at + 1 for at, each in enumerate(LEASE_FOLDER) if each == "/")]:
            reply = await connection.call("GET", f"{LEASE_FOLDER[:cut]}?keys&separator=/")
            found = (
                f"{len(json.loads(reply.body)):,} names" if reply.status == 200 else reply.status
            )
            yield f"folders, /{LEASE_FOLDER[:cut]}: {found} in {reply.seconds * 1000:,.0f} ms"
    yield f"folders: the proxy's peak RSS was {take_peak_rss_bytes(proxy.program.pid) / 1e6:.0f} MB"


async def busy(nodes: Nodes, options: argparse.Namespace) -> AsyncIterator[str]:
    """Every other write makes a new key. A write is timed from when it was due."""
    keys = scaled(BUSY_KEYS, options)
    await fill(nodes, (f"b/{at:06}" for at in range(keys)))
    proxy, length = start_proxy(nodes), float(options.rounds * options.seconds)
    began, writers = monotonic(), 20

    def is_on() -> bool:
        return monotonic() < began + length

    async def write(first: int) -> list[Reply]:
        replies = []
        async with http(proxy) as connection:
            for at in range(first, int(length * WRITES_PER_SECOND), writers):
                due = began + at / WRITES_PER_SECOND
                await asyncio.sleep(due - monotonic())
                key = f"b/{at % keys:06}" + f"-{at}" * (at % 2)
                reply = await connection.call("PUT", key, b"%d" % at)
                replies.append(reply._replace(seconds=monotonic() - due))
        return replies

    async def read(blocks: bool) -> list[Reply]:
        index = 0

        async def once() -> Reply:
            nonlocal index
            reply = await connection.call("GET", f"b/?recurse&wait=2s&index={index}")
            index = reply.consul_index * blocks
            return reply._replace(body=b"")

        async with http(proxy) as connection:
            return await repeat(once, is_on)

    listed, blocked, *written = await asyncio.gather(
        read(False), read(True), *map(write, range(writers))
    )
    yield f"busy, listings: {summary(listed)}"
    yield f"busy, blocking queries: {summary(blocked)}"
    yield f"busy, writes: {summary([each for some in written for each in some])}"


async def herd(nodes: Nodes, options: argparse.Namespace) -> AsyncIterator[str]:
    """The other client lists a new prefix each time, so the proxy has kept nothing for it."""
    watchers = scaled(WATCHERS, options)
    prefixes = [*(f"w/{at}/" for at in range(watchers)), *(f"o/{at}/" for at in range(WATCHERS))]
    await fill(nodes, (f"{prefix}{at}" for prefix in prefixes for at in range(3)))
    proxy, first, later, idle = start_proxy(nodes), list[Reply](), list[Reply](), asyncio.Event()
    others = iter(prefixes[watchers:])

    async def watch(prefix: str) -> None:
        async with http(proxy) as connection:
            first.append(reply := await connection.call("GET", f"{prefix}?recurse"))
            while not idle.is_set():
                query = f"{prefix}?recurse&wait={WATCH_SECONDS}s&index={reply.consul_index}"
                later.append(reply := await connection.call("GET", query))

    async def list_other() -> Reply:
        await asyncio.sleep(0.1)
        return await connection.call("GET", f"{next(others)}?recurse")

    watching = asyncio.gather(*map(watch, prefixes[:watchers]))
    async with http(proxy) as connection:
        listed = await repeat(list_other, lambda: len(later) < watchers)
    before = cpu_seconds([proxy.program.pid]) + nodes.cpu_seconds(), scans(nodes), len(later)
    await asyncio.sleep(2 * WATCH_SECONDS)
    cpu = cpu_seconds([proxy.program.pid]) + nodes.cpu_seconds() - before[0]
    scanned, ended = scans(nodes) - before[1], len(later) - before[2]
    idle.set()
    await watching
    yield f"herd, first listings: {summary(first)}"
    yield f"herd, blocking queries of {WATCH_SECONDS} s: {summary(later)}"
    yield f"herd, the other client's listings: {summary(listed)}"
    yield f"herd, idle: {scanned} scans; {cpu * 1000 / ended:.1f} ms of CPU for each wait that ends"


class Measured(Nodes):
    """:ivar metrics: the HTTP port of each node."""

    metrics: list[int]

    def command(self, number: int) -> tuple[str, ...]:
        if not hasattr(self, "metrics"):
            self.metrics = []
        self.metrics += free_ports(1)
        return (*super().command(number), f"--http=:{self.metrics[-1]}")


def scans(nodes: Nodes) -> int:
    assert isinstance(nodes, Measured)
    texts = [urlopen(f"http://127.0.0.1:{port}/metrics").read().decode() for port in nodes.metrics]
    pattern = r'^kvtwist_requests_total\{command="Scan\w*".* (\d+)$'
    return sum(map(int, re.findall(pattern, "".join(texts), re.MULTILINE)))


def start_proxy(nodes: Nodes) -> Server:
    progress("")
    return consul.proxy(nodes, twistd=nodes.twistd)


ROWS = {"snapshot": snapshot, "folders": folders, "busy": busy, "herd": herd}


async def show(lines: AsyncIterator[str]) -> None:
    async for line in lines:
        progress("")
        print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    rows = ["scan", *ROWS]
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows, metavar="ROW")
    parser.add_argument("--beside", metavar="COMMIT", help="measure the row scan of this one, too")
    parser.add_argument("--seconds", type=seconds, default=3.0, help="for each measurement (3)")
    parser.add_argument("--rounds", type=int, default=5, choices=range(1, 100), metavar="N")
    parser.add_argument(
        "--percent",
        type=int,
        default=100,
        choices=range(1, 101),
        metavar="N",
        help="of the keys and watchers, except in scan (100)",
    )
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with script():
        for row in options.rows:
            if row == "scan":
                print(*scan(options), sep="\n", flush=True)
                continue
            with Measured.running(engine=options.engine) as nodes:
                asyncio.run(show(ROWS[row](nodes, options)))
    print(about)


if __name__ == "__main__":
    main()
