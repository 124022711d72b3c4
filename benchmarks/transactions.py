"""Measures atomic reads, and writes that contend for keys, on three durable nodes or gateways.

Each caller has its own client with the default timeout, and one request in flight. Only the
callers of increment, update-1-client and update-many share a client, and the writers under a lock,
which it holds. Those of increment-2 share two, which are given different peers. To measure the
compiled build or another release, run this with its Python.
"""

from __future__ import annotations

import argparse
import resource
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from random import sample
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import connectionDone
from twisted.internet.task import deferLater
from twisted.protocols.basic import LineOnlyReceiver
from twisted.python.failure import Failure

from harness.cluster import Cluster, put_all
from harness.databases import add_engine_option
from harness.generator import ANSWER_SECONDS_MAX, KEY_FORMAT, quantile_ms
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, react, script, seconds
from kvtwist.client import Client, Get, Increment, Put
from kvtwist.errors import KvtwistError, NotDone

ROWS = (
    "read",
    "increment",
    "increment-2",
    "stock",
    "two-counters",
    "update",
    "update-1-client",
    "update-many",
    "held",
    "multi",
    "multi-2-proxies",
)
CLIENTS = (1, 8, 64, 256)
CONNECTIONS = (1, 8, 32, 64, 256)
AT_ONCE = 500
KEYS = [KEY_FORMAT % number for number in range(1000)]
VALUE = b"v" * 100
WARM_UP_SECONDS = 0.3
BYSTANDER_PAUSE_SECONDS = 0.05
AFTERMATH_SECONDS = 1.0
"""Entries that are committed so long after the last answer still count."""

HEAD = (
    f"{'':<16}{'callers':>8}{'done/s':>9}{'ratio':>7}{'p99 ms':>9}{'entries':>9}"
    f"{'most/least':>12}{'failed':>8}"
)
LEGEND = """
ratio: to the rate of one caller; for read-10, to that of get. entries: of all partitions' logs, for
each request that was done; gateways have none. most/least: requests that one caller got done.
other key: the puts of another client meanwhile, through the first peer."""

Call = Callable[[], Awaitable[object]]


class ErrorReply(Exception):
    """Has the first word of an error of the proxy."""


class RedisConnection(LineOnlyReceiver):
    """Sends one ``MULTI`` block at a time. Its replies must have no bulk strings."""

    transport: Any
    _waiting: Deferred[None] | None = None

    def multi(self, *commands: str) -> Deferred[None]:
        lines = []
        for words in map(str.split, ("MULTI", *commands, "EXEC")):
            lines += [f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]
        self._lines_left, self._error = len(commands) + 2, ""
        self._waiting = Deferred()
        self.transport.write("".join(lines).encode())
        return self._waiting

    def lineReceived(self, line: bytes) -> None:
        self._lines_left -= 1
        if line.startswith((b"-", b"*-")):
            self._error = self._error or line.split()[0].decode().lstrip("-")
        elif line.startswith(b"*"):
            self._lines_left += int(line[1:])
        if not self._lines_left:
            self._finish(Failure(ErrorReply(self._error)) if self._error else None)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        self._finish(Failure(Failed("the proxy has closed a connection")))

    def _finish(self, result: Failure | None) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.callback(result)


class Result(NamedTuple):
    """:ivar latencies: of the requests that were done, in seconds.
    :ivar shares: how many of those each client had.
    """

    per_second: float
    latencies: list[float]
    shares: list[int]
    failures: Counter[str]

    def as_bystander(self) -> str:
        ordered = sorted(self.latencies)
        times = (
            f"p50 {quantile_ms(ordered, 0.5):,.0f} ms, slowest {quantile_ms(ordered, 1):,.0f} ms"
        )
        return f"  other key: {times if ordered else 'none done'}, {self.failures.total()} failed"

    def line(self, name: str, base: float, entries: int | None) -> str:
        done = len(self.latencies)
        ratio = f"{self.per_second / base:.2f}" if base else "-"
        cost = f"{entries / done:.2f}" if done and entries is not None else "-"
        kinds = "".join(f"  {number} {kind}" for kind, number in self.failures.most_common())
        return (
            f"{name:<16}{len(self.shares):>8}{self.per_second:>9,.0f}{ratio:>7}"
            f"{quantile_ms(sorted(self.latencies), 0.99):>9,.1f}{cost:>9}"
            f"{f'{max(self.shares)}/{min(self.shares)}':>12}{self.failures.total():>8}{kinds}"
        )


async def repeat(
    reactor: Any, calls: Sequence[Call], length_seconds: float, pause_seconds: float = 0
) -> Result:
    """Repeat all calls side by side, each at least once. The time ends with the last answer."""
    clock, shares = time.monotonic, [0] * len(calls)
    latencies: list[float] = []
    failures: Counter[str] = Counter()

    async def caller(number: int) -> None:
        while True:
            begun = clock()
            try:
                await calls[number]()
            except (KvtwistError, ErrorReply) as error:
                failures[str(error) if isinstance(error, ErrorReply) else type(error).__name__] += 1
            else:
                latencies.append(clock() - begun)
                shares[number] += 1
            if clock() >= started + length_seconds:
                return
            if pause_seconds:
                await deferLater(reactor, pause_seconds)

    started = clock()
    callers = [Deferred.fromCoroutine(caller(number)) for number in range(len(calls))]
    ended: Any = gatherResults(callers, consumeErrors=True)
    ended.addErrback(lambda first: first.value.subFailure)
    await ended.addTimeout(length_seconds + ANSWER_SECONDS_MAX, reactor)
    return Result(len(latencies) / (clock() - started), latencies, shares, failures)


class Bench:
    """Prints rows. Each line has its own hot keys, so it meets no lock of the line before."""

    def __init__(self, reactor: Any, nodes: Nodes, options: argparse.Namespace) -> None:
        self._reactor, self._nodes, self._options = reactor, nodes, options
        self._client = Client(reactor, nodes.peers)
        self._cluster = Cluster(reactor, self._client, nodes.peers)
        self._numbers = count()
        self._base: float | None = None

    async def run(self, proxies: Sequence[int]) -> None:
        await self._cluster.settled()
        await put_all(self._client, dict.fromkeys(KEYS, VALUE), self._nodes.database is not None)
        rows: dict[str, tuple[Callable[[str, int], Awaitable[None]], Sequence[int]]] = {
            "read": (self._read, (1, 64)),
            "increment": (partial(self._increments, 1), CLIENTS),
            "increment-2": (partial(self._increments, 2), (64,)),
            "stock": (partial(self._orders, 1), CLIENTS),
            "two-counters": (partial(self._orders, 2), CLIENTS),
            "update": (partial(self._updates, False), CLIENTS),
            "update-1-client": (partial(self._updates, True), CLIENTS),
            "update-many": (self._purchases, CLIENTS),
            "held": (self._held, CLIENTS),
            "multi": (partial(self._multi, proxies[:1]), CONNECTIONS),
            "multi-2-proxies": (partial(self._multi, proxies), CONNECTIONS),
        }
        print(HEAD)
        for name in self._options.rows:
            measure, sweep = rows[name]
            self._base = None
            for clients in sorted({1, *(self._options.clients or sweep)}):
                await measure(name, clients)
            if name == "held":
                await self._held("held, at once", AT_ONCE, is_once=True)

    async def _measure(
        self,
        name: str,
        calls: Sequence[Call],
        is_once: bool = False,
        bystander: Call | None = None,
    ) -> None:
        """:param bystander: a write that is timed meanwhile. It takes one log entry."""
        if self._base is None:
            await repeat(self._reactor, calls, WARM_UP_SECONDS)
            await deferLater(self._reactor, AFTERMATH_SECONDS)
        before, length_seconds = await self._entries(), 0 if is_once else self._options.seconds
        beside = None
        if bystander is not None:
            paced = repeat(self._reactor, [bystander], length_seconds, BYSTANDER_PAUSE_SECONDS)
            beside = Deferred.fromCoroutine(paced)
        result, rest = await repeat(self._reactor, calls, length_seconds), ""
        if beside is not None:
            other = await beside
            before, rest = before + len(other.latencies), other.as_bystander()
        await deferLater(self._reactor, AFTERMATH_SECONDS)
        if self._base is None:
            self._base = result.per_second
        entries = None if self._nodes.database else await self._entries() - before
        print(result.line(name, self._base, entries) + rest, flush=True)

    async def _entries(self) -> int:
        return 0 if self._nodes.database else await self._cluster.entries()

    def _key(self, prefix: str) -> str:
        return f"{prefix}:{next(self._numbers)}"

    async def _clients(self, stack: ExitStack, number: int) -> list[Client]:
        return [await self._connected(stack, self._nodes.peers) for _ in range(number)]

    async def _connected(self, stack: ExitStack, peers: str) -> Client:
        client = Client(self._reactor, peers)
        stack.callback(client.close)
        await client.get_many(KEYS[:10])
        return client

    async def _read(self, _: str, number: int) -> None:
        def get(client: Client) -> Awaitable[object]:
            return client.get(*sample(KEYS, 1))

        def read(client: Client) -> Awaitable[object]:
            return client.transaction(*map(Get, sample(KEYS, 10)))

        self._base = None
        with ExitStack() as stack:
            clients = await self._clients(stack, number)
            await self._measure("get", [partial(get, each) for each in clients])
            await self._measure("read-10", [partial(read, each) for each in clients])

    async def _increments(self, peers: int, name: str, number: int) -> None:
        """A client of nodes finds the counter's leader, whichever peer it is given."""
        key, other_key, done, unknown = self._key("counter"), self._key("other"), 0, 0

        async def increment(client: Client) -> None:
            nonlocal done, unknown
            try:
                await client.increment(key)
            except KvtwistError as error:
                unknown += not isinstance(error, NotDone)
                raise
            done += 1

        with ExitStack() as stack:
            addresses = self._nodes.addresses[:peers]
            clients = [await self._connected(stack, each) for each in addresses]
            other = await self._connected(stack, addresses[0])
            await other.put(other_key, VALUE)  # it opens its session
            calls = [partial(increment, clients[at % peers]) for at in range(number)]
            await self._measure(name, calls, bystander=partial(other.put, other_key, VALUE))
        record = await self._client.with_timeout(ANSWER_SECONDS_MAX).get(key)
        if not done <= (value := int(record.value) if record else 0) <= done + unknown:
            raise Failed(f"the counter is {value} after {done} increments and {unknown} unknown")

    async def _orders(self, counters: int, name: str, number: int) -> None:
        """The counters are in different partitions, but a gateway has only one."""
        partition_of = (await self._client.topology()).partition_of
        hot: dict[int, bytes] = {}
        while len(hot) < counters:
            key = self._key("stock").encode()
            hot[len(hot) if self._nodes.database else partition_of(key)] = key

        def order(client: Client) -> Awaitable[object]:
            return client.transaction(Put(self._key("order"), VALUE), *map(Increment, hot.values()))

        with ExitStack() as stack:
            clients = await self._clients(stack, number)
            await self._measure(name, [partial(order, each) for each in clients])

    async def _updates(self, is_shared: bool, name: str, number: int) -> None:
        key = self._key("number")

        def update(client: Client) -> Awaitable[object]:
            return client.update_json(key, lambda value: value + 1, 0)

        with ExitStack() as stack:
            clients = [self._client] * number if is_shared else await self._clients(stack, number)
            await self._measure(name, [partial(update, each) for each in clients])

    async def _purchases(self, name: str, number: int) -> None:
        """Each call changes the common stock, and writes an order of its own."""
        stock = self._key("stock")
        await self._client.put(stock, "0")

        def buy() -> Awaitable[object]:
            def change(records: Any) -> dict[str, bytes]:
                return {stock: b"%d" % (int(records[stock].value) - 1), order: VALUE}

            order = self._key("order")
            return self._client.update_many([stock, order], change)

        await self._measure(name, [buy] * number)

    async def _held(self, name: str, number: int, is_once: bool = False) -> None:
        lock = self._client.lock(self._key("lock"))
        held = await lock.take()
        calls = [lambda: self._client.put(self._key("item"), VALUE, held=held)] * number
        await self._measure(name, calls, is_once)
        await lock.give_back()

    async def _multi(self, ports: Sequence[int], name: str, number: int) -> None:
        counter = self._key("count")

        def job(connection: RedisConnection) -> Awaitable[object]:
            return connection.multi(f"INCR {counter}", f"SET {self._key('job')} x")

        connections = [RedisConnection() for _ in range(number)]
        with ExitStack() as stack:
            for at, connection in enumerate(connections):
                endpoint = TCP4ClientEndpoint(self._reactor, "127.0.0.1", ports[at % len(ports)])
                await connectProtocol(endpoint, connection)
                stack.callback(connection.transport.loseConnection)
            await self._measure(name, [partial(job, each) for each in connections])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=ROWS, default=ROWS, metavar="ROW", help=", ".join(ROWS))
    add("--clients", nargs="+", type=int, metavar="N", help="these and 1, instead of the sweep")
    add("--seconds", type=seconds, default=2.0, metavar="S", help="for each line (2)")
    add("--commit", default="", help="run the nodes of that commit")
    add("--groups", choices=("each", "one"), default="each", help="the layout of the nodes (each)")
    add_engine_option(parser)
    options = parser.parse_args()
    about = facts(options.engine)
    if options.clients and min(options.clients) < 1:
        parser.error("--clients must be positive")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    flags, is_shared = [f"--groups={options.groups}"], options.groups == "one"
    if is_shared and options.engine:
        parser.error("gateways have no --groups")
    with script(), Nodes.running(0, *flags, commit=options.commit, engine=options.engine) as nodes:
        if is_shared:
            load = nodes.load(keys=1)
            load.ask("shared")  # it waits for the layout
            load.answer(60)
        has_proxies = any(name.startswith("multi") for name in options.rows)
        proxies = [nodes.proxy()[1] for _ in range(2 * has_proxies)]
        react(lambda reactor: Bench(reactor, nodes, options).run(proxies))
    print(LEGEND, about, sep="\n")


if __name__ == "__main__":
    main()
