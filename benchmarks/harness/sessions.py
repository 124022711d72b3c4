"""A cluster full of sessions goes through a reboot, a backup and the loss of a disk.

Each key has 200 random bytes. In kvtwist it also has a TTL. A *bystander* repeats a get and a put
of a random key, and its latency is that of the pair. A member has caught up when it passes a probe
that needs a linearizable read.
"""

from __future__ import annotations

import shutil
import signal
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from pathlib import Path
from typing import Protocol
from urllib.request import urlopen

from harness import generator
from harness.databases import start_etcd
from harness.machine import disk_read_bytes, disk_written_bytes, take_peak_rss_bytes
from harness.nodes import Nodes
from harness.restored import LONG_TTL_SECONDS, finish, kvcli
from harness.script import Failed
from kvtwist.testing.processes import Processes, Program, free_ports
from peers import etcd

VALUE_BYTES = 200
MISSED_VALUE_BYTES = 800
IN_FLIGHT = 64
ABSENT_SECONDS = 3.0
"""The missed puts begin so long after the stop."""
WINDOW_SECONDS = 0.25
CATCH_UP_SECONDS_MAX = 600.0

Figures = Generator[tuple[str, float]]


class Store(Protocol):
    """Three servers with all keys. The methods concern one of them."""

    load: generator.Generator

    @property
    def servers(self) -> Sequence[Program]:
        """The last one is stopped and started."""

    def restart(self) -> None:
        """Start it with its data, and wait until it has caught up."""

    def backup(self) -> object: ...

    def restore(self) -> object:
        """Make one data directory of the backup."""


def wait_for_probe(url: str, server: Program) -> None:
    end = time.monotonic() + CATCH_UP_SECONDS_MAX
    while time.monotonic() < end and server.status is None:
        with suppress(OSError), urlopen(url, timeout=CATCH_UP_SECONDS_MAX):
            return
        time.sleep(0.05)
    raise Failed(f"a server has not caught up:\n{server.output[-2000:]}")


class Kvtwist:
    """Three nodes, which are restored from the backup *given*."""

    def __init__(
        self, stack: ExitStack, given: Path, keys: int, python: str, options: Sequence[str]
    ) -> None:
        self._nodes = nodes = stack.enter_context(closing(Nodes(3, (*options,), python, False)))
        (self._http_port,) = free_ports(1)
        kvcli(nodes, *(f"restore {given} --id=node-{n} --partitions=16" for n in (1, 2, 3)))
        nodes.start(1)
        nodes.start(2)
        self.restart()
        self.load = nodes.generator("load", nodes.peers, str(keys), str(LONG_TTL_SECONDS))
        if "--groups=one" in options:
            self.load.ask("shared")
            self.load.answer(0)

    @property
    def servers(self) -> Sequence[Program]:
        return [*self._nodes.nodes.values()]

    def restart(self, *options: str) -> None:
        nodes, address = self._nodes, f"127.0.0.1:{self._http_port}"
        nodes.nodes[3] = nodes.run((*nodes.command(3), f"--http={address}", *options), "node-3")
        wait_for_probe(f"http://{address}/health/ready?caught-up", nodes.nodes[3])

    def lose_disk(self) -> None:
        self.servers[-1].kill()
        shutil.rmtree(self._nodes.directory / "node-3.kvtwist")

    def backup(self) -> object:
        return kvcli(self._nodes, "backup taken")

    def restore(self) -> object:
        return kvcli(self._nodes, "restore taken --id=restored")


class Etcd:
    """Three members of etcd. The client uses the two that stay."""

    def __init__(self, stack: ExitStack, keys: int) -> None:
        program = etcd.build(stack)
        self._processes = stack.enter_context(closing(Processes(nodes=0)))
        self._etcd = start_etcd(self._processes)
        self.load = etcd.load(stack, program, "all", self._etcd.ports[:2], keys)
        self.load.fill(VALUE_BYTES)

    @property
    def servers(self) -> Sequence[Program]:
        return self._etcd.members

    def restart(self) -> None:
        member = self._etcd.members[2] = self._etcd.start(2)
        wait_for_probe(f"http://127.0.0.1:{self._etcd.ports[2]}/health", member)

    def backup(self) -> object:
        return self._snapshot(f"--endpoints=127.0.0.1:{self._etcd.ports[0]}", "save", "taken")

    def restore(self) -> object:
        return self._snapshot("restore", "taken", "--data-dir=restored")

    def _snapshot(self, *arguments: str) -> object:
        return finish(self._processes.run(("etcdctl", "snapshot", *arguments), "etcdctl"))


def timed(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def beside(
    store: Store, work: Callable[[], object], operation: str = "get-put", in_flight: int = 1
) -> tuple[float, generator.Sample]:
    """Return the seconds that *work* takes, and the calls that were made meanwhile."""
    is_over = False

    def call() -> list[float]:
        latencies: list[float] = []
        while not (is_over and latencies):
            sample = store.load.measure(operation, VALUE_BYTES, in_flight, WINDOW_SECONDS)
            latencies += sample.latencies
        return latencies

    # The servers must be children of the main thread, because they end with their parent.
    with ThreadPoolExecutor(1) as threads:
        calling = threads.submit(call)
        try:
            seconds = timed(work)
        finally:
            is_over = True
        return seconds, generator.Sample(calling.result(), seconds)


def disturbance(name: str, store: Store, work: Callable[[], object]) -> Figures:
    seconds, bystander = beside(store, work)
    yield f"{name}, s", seconds
    yield "  bystander's p99, ms", bystander.p99_ms
    yield "  its slowest pair, ms", 1000 * max(bystander.latencies)


def rates(store: Store, seconds: float, **operations: str) -> Figures:
    store.load.measure("mix", VALUE_BYTES, IN_FLIGHT, seconds)
    for name, operation in operations.items():
        yield f"{name}/s", store.load.measure(operation, VALUE_BYTES, IN_FLIGHT, seconds).per_second


def largest_mb(store: Store) -> float:
    return max(take_peak_rss_bytes(each.pid) for each in store.servers) / 1e6


def reboot(store: Store, seconds: float, missed: int) -> Figures:
    """The rates, a stop during which a server misses puts, a backup, and a full copy."""
    yield from rates(store, seconds, puts="put", gets="get")
    yield "calm bystander's p99, ms", store.load.measure("get-put", VALUE_BYTES, 1, seconds).p99_ms
    store.servers[-1].signal(signal.SIGTERM)
    store.servers[-1].wait()
    time.sleep(ABSENT_SECONDS)
    staying = store.servers[0].pid
    before = disk_written_bytes(staying)
    store.load.ask(f"counted {MISSED_VALUE_BYTES} {IN_FLIGHT} {missed}")
    store.load.sample(generator.FILL_SECONDS_MAX)
    yield from disturbance("catch-up", store, store.restart)
    yield "  it writes, MB", disk_written_bytes(pid := store.servers[-1].pid) / 1e6
    if isinstance(store, Kvtwist):
        yield "  of that in compactions, MB", disk_written_bytes(pid, "rocksdb:low") / 1e6
    yield "  it reads, MB", disk_read_bytes([pid]) / 1e6
    yield "  one that stayed writes, MB", (disk_written_bytes(staying) - before) / 1e6
    yield "  largest server, MB", largest_mb(store)
    time.sleep(seconds)  # until the leaders are back in place
    yield from disturbance("backup", store, store.backup)
    yield "restore, s", timed(store.restore)
    if isinstance(store, Kvtwist):
        store.lose_disk()
        yield from disturbance("full copy", store, partial(store.restart, "--replace"))


def lost_disk(store: Kvtwist, seconds: float) -> Figures:
    """The rates, and the replacement of a disk while puts go on as fast as they can."""
    yield from rates(store, seconds, puts="put", gets="get", transactions="across")
    store.lose_disk()
    copy_seconds, puts = beside(store, partial(store.restart, "--replace"), "put", IN_FLIGHT)
    yield "full copy under puts, s", copy_seconds
    yield "  puts/s", puts.per_second
    yield "  their p99, ms", puts.p99_ms
    yield "  largest server, MB", largest_mb(store)
