"""Measures what idle TLS connections, and a burst of new TLS clients, cost real nodes."""

from __future__ import annotations

import argparse
import gc
import time
from collections import Counter
from functools import cache
from typing import Any
from unittest.mock import patch

from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.internet.task import deferLater

from harness.cluster import Cluster
from harness.machine import cpu_seconds, facts, private_bytes
from harness.nodes import Nodes
from harness.script import Failed, progress, react, script, seconds
from kvtwist.client import Client
from kvtwist.daemon.process import allow_more_files
from kvtwist.errors import KvtwistError
from kvtwist.wire.tls import Tls

CLIENTS = {"idle": 2000, "burst": 200}
SECONDS = {"idle": 16.0, "burst": 0.5}
CONNECTING_MAX = 10
"""So many idle clients connect at once."""
SPARE_CONNECTIONS = 100
FULL_PART = 0.9


class Stopwatch:
    """Measures the CPU time of the nodes, and of this process, which has all clients."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = {pid: cpu_seconds([pid]) for pid in nodes.node_pids}
        self._own, self._began = time.process_time(), time.monotonic()

    def node_seconds(self) -> list[float]:
        return [cpu_seconds([pid]) - before for pid, before in self._nodes.items()]

    def usage(self) -> str:
        """Describe which part of a core each process has used so far."""
        length = time.monotonic() - self._began
        nodes = ", ".join(f"{each / length:.1%}" for each in self.node_seconds())
        own = (time.process_time() - self._own) / length
        return f"nodes {nodes}; clients {own:.0%}{' FULL' * (own >= FULL_PART)}; in {length:.1f} s"


class Measurement:
    """Runs one case on a new cluster."""

    def __init__(self, reactor: Any, nodes: Nodes, options: argparse.Namespace) -> None:
        self._reactor, self._nodes, self._options = reactor, nodes, options
        self._clients: list[Client] = []

    async def run(self) -> None:
        await Cluster(self._reactor, self._client(), self._nodes.peers).settled()
        await self._clients.pop().close()
        await (self._idle() if self._options.case == "idle" else self._burst())

    def _client(self, **options: Any) -> Client:
        cert = self._nodes.directory / "admin.pem"
        self._clients.append(Client(self._reactor, self._nodes.peers, cert=cert, **options))
        return self._clients[-1]

    async def _idle(self) -> None:
        count, pids = self._options.clients, self._nodes.node_pids
        print(f"CPU without clients: {await self._idle_usage()}")
        before_bytes, connecting = private_bytes(pids), Stopwatch(self._nodes)
        while left := count - len(self._clients):
            progress(f"{left:,} clients to connect")
            for get in [self._client().get(f"key-{at}") for at in range(min(left, CONNECTING_MAX))]:
                await get
        progress("")
        each_ms = 1000 * max(connecting.node_seconds()) / count
        print(f"CPU of the busiest node for a new client and its first get: {each_ms:.1f} ms")
        await deferLater(self._reactor, self._options.seconds)  # new clients ping more often
        connections = self._connections()
        usage = await self._idle_usage()
        if None in connections or connections != self._connections():
            raise Failed(f"connections were lost: {usage}")
        print(f"CPU with {count:,} idle clients: {usage}")
        megabytes = (private_bytes(pids) - before_bytes) / len(pids) / 1e6
        print(f"memory of a node for them: {megabytes:.0f} MB")

    def _connections(self) -> list[object]:
        return [route.connection for each in self._clients for route in each._kv.links.all()]

    async def _idle_usage(self) -> str:
        stopwatch = Stopwatch(self._nodes)
        await deferLater(self._reactor, self._options.seconds)
        return stopwatch.usage()

    async def _burst(self) -> None:
        options, errors, starts, latencies = self._options, Counter[str](), [], []

        async def get(number: int) -> None:
            await deferLater(self._reactor, options.seconds * number / options.clients)
            starts.append(began := time.monotonic())
            try:
                await self._client(timeout_seconds=options.timeout).get(f"key-{number}")
            except KvtwistError as error:
                errors[f"{type(error).__name__}: {error}".replace(f"key-{number}", "key-N")] += 1
            latencies.append(time.monotonic() - began)

        stopwatch = Stopwatch(self._nodes)
        await gatherResults([ensureDeferred(get(number)) for number in range(options.clients)])
        print(f"{options.clients:,} new clients began within {starts[-1] - starts[0]:.2f} s")
        print(f"CPU: {stopwatch.usage()}")
        print(f"slowest get: {max(latencies):.2f} s, with a timeout of {options.timeout:g} s")
        print(f"failures: {errors.total()}")
        for text, count in errors.most_common():
            print(f"{count:>6} {text}")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="The cost of many TLS clients")
    add = parser.add_argument
    add("case", choices=[*CLIENTS])
    add("--clients", type=int, metavar="N", help="(2000 idle ones; 200 in a burst)")
    add("--nodes", type=int, default=1, metavar="N", help="each client connects to all (1)")
    add("--seconds", type=seconds, metavar="S", help="of each idle phase (16), or the burst (0.5)")
    add("--timeout", type=seconds, default=1.0, metavar="S", help="in a burst (1)")
    case = parser.parse_args().case
    parser.set_defaults(clients=CLIENTS[case], seconds=SECONDS[case])
    options = parser.parse_args()
    if min(options.clients, options.nodes) < 1:
        parser.error("--clients and --nodes must be positive")
    return options


def main() -> None:
    options, about = parse_options(), facts()
    allow_more_files()
    gc.disable()  # a collection would pause all clients at once
    limit = f"--connections-per-address-max={2 * options.clients + SPARE_CONNECTIONS}"
    with (
        script(),
        Nodes.running(options.nodes, limit, has_tls=True) as nodes,
        # Loading the certificate for each client would make this process the bottleneck.
        patch("kvtwist.client.client.Tls", cache(Tls)),
    ):
        react(lambda reactor: Measurement(reactor, nodes, options).run())
    print(about)


if __name__ == "__main__":
    main()
