"""Counts the busiest node's work for an operation, in simulated clusters of several sizes.

A node uses one core, so that work bounds the rate of the cluster. The unit is a call of a Python
function. The counts are the same on each run, for one version of Python. They include Twisted and
the background work during the operations. They leave out the client, the simulator, and all that
runs in C. A simulated node computes in no time, so a saturated real node may have larger batches.

``--real`` compares the counts with the CPU time of real nodes, and prints three gains:

* The *raw gain* is over one cluster of the first size. If there are fewer cores than nodes, each
  node of that smaller cluster has more CPU, so its timers and cache misses weigh less.
* *Same share* is over several clusters of the first size that run at once, such as four of 3 nodes
  for one of 12. Both sides then have the same number of nodes on the same cores. It is not the gain
  with a core for each node, and it is fair only if both sides show about the same "cores used".
* *Minus idle* is the latter without the CPU that each node uses when idle. It is an optimistic
  figure, because idle work grows with the cluster, and a node with its own core still has to do it.
"""

from __future__ import annotations

import argparse
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from cProfile import Profile
from dataclasses import dataclass
from functools import partial
from itertools import count, takewhile
from pathlib import Path
from random import Random
from statistics import mean
from typing import Any, TypeVar
from unittest.mock import patch

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from harness.cluster import Cluster, fill
from harness.machine import facts
from harness.nodes import Nodes
from harness.script import Failed, progress, react, script, seconds
from kvtwist.client import Client, Put
from kvtwist.core.address import Address
from kvtwist.core.ring import partition_of
from kvtwist.runtime.gather import all_of
from kvtwist.service import NodeConfig
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.testing.disk import DiskQuality, SimulatedWorker
from kvtwist.testing.garbage import uncollected
from kvtwist.testing.machine import Machine
from kvtwist.testing.network import Host, Network, NetworkQuality

IDLE = "idle second"
ROWS = (IDLE, "put", "get", "listing", "transaction")
"""Transactions come last, because their cleanup would count for the next row."""
VALUE = b"v" * 100
LISTED_KEYS = 100
LISTINGS = 16
"""They run one at a time, or else chance would decide how many share a round of heartbeats."""
IDLE_SECONDS = 2
QUIESCENCE_SECONDS = 3.0
SAVE_SECONDS = 0.5
WARM_UP_FRACTION = 1 / 8
VIRTUAL_SECONDS_MAX = 120.0
NODES_MAX = 254
UNCOUNTED_PATHS = ("kvtwist/testing/", "kvtwist/core/state/sorted_map.py", __file__)
"""The simulated disk keeps its data in a sorted map, where a real node has RocksDB."""

_Result = TypeVar("_Result")


def partitions_for(nodes: int, options: argparse.Namespace) -> int:
    """Return ``--partitions``, or the first power of two that gives each node five."""
    return int(options.partitions or 1 << (5 * nodes - 1).bit_length())


def even_keys(partitions: int, each: int, random: Random) -> list[bytes]:
    """Return *each* keys of every partition, shuffled.

    With a sample of random keys, chance would add to the work of the busiest node.
    """
    keys: list[bytes] = []
    found, numbers = Counter[int](), count()
    while len(keys) < partitions * each:
        key = b"key:%09d" % next(numbers)
        partition = partition_of(key, partitions)
        if found[partition] < each:
            found[partition] += 1
            keys.append(key)
    random.shuffle(keys)
    return keys


async def concurrently(work: Iterable[Coroutine[Any, Any, _Result]]) -> list[_Result]:
    return await all_of(Deferred.fromCoroutine(each) for each in work)


class Workload:
    """The operations of one client, which are the same for simulated and real nodes."""

    def __init__(self, reactor: Any, addresses: list[str], options: argparse.Namespace) -> None:
        nodes, random = len(addresses), Random(options.seed)
        self.client = Client(
            reactor, addresses, timeout_seconds=30.0, cluster_id="", random=random.random
        )
        self.cluster = Cluster(reactor, self.client, ",".join(addresses))
        self._now: Callable[[], float] = reactor.seconds
        self._sleep: Callable[[float], Awaitable[object]] = partial(deferLater, reactor)
        partitions = partitions_for(nodes, options)
        self._keys = keys = even_keys(partitions, options.keys, random)
        self._paired = even_keys(partitions, (options.keys + 1) // 2, random)
        callers = options.in_flight * nodes
        self._rows: dict[str, tuple[Callable[[int], Awaitable[object]], int, int]] = {
            # the operation, how often it runs, and how many are in flight
            IDLE: (lambda _: self._sleep(1), IDLE_SECONDS, 1),
            "put": (lambda n: self.client.put(keys[n], VALUE), len(keys), callers),
            "get": (lambda n: self.client.get(keys[n]), len(keys), callers),
            "listing": (self._list, LISTINGS, 1),
            "transaction": (self._transact, (len(self._paired) + 1) // 2, callers),
        }

    async def prepare(self) -> None:
        """Wait until the owners lead, and store the keys."""
        if not await self.cluster.settled():
            raise Failed("some partitions are not led by their owners")
        await self.client.put_many(dict.fromkeys(self._keys, VALUE))
        await fill(self.client, "listed:", LISTED_KEYS, len(VALUE))

    async def warm_up(self, row: str) -> None:
        """Let the work of the previous row end, and run some operations of this row."""
        await self._sleep(QUIESCENCE_SECONDS if row == IDLE else SAVE_SECONDS)
        _, total, _ = self._rows[row]
        await self._run(row, range(total - int(total * WARM_UP_FRACTION), total))

    async def run_once(self, row: str) -> int:
        """Run each of a row's operations, and return their number."""
        _, total, _ = self._rows[row]
        return await self._run(row, range(total))

    async def run_until(self, row: str, deadline: float) -> int:
        """Repeat a row's operations without a pause, and return their number, at least 1."""
        return await self._run(row, takewhile(lambda n: not n or self._now() < deadline, count()))

    async def _run(self, row: str, numbers: Iterable[int]) -> int:
        operation, total, callers = self._rows[row]
        remaining, done = iter(numbers), 0

        async def caller() -> None:
            nonlocal done
            for number in remaining:
                await operation(number % total)
                done += 1

        await concurrently(caller() for _ in range(callers))
        return done

    def _transact(self, number: int) -> Awaitable[object]:
        keys = self._paired[2 * number : 2 * number + 2]
        return self.client.transaction(*(Put(key, VALUE) for key in keys))

    async def _list(self, _: int) -> None:
        if len([item async for item in self.client.scan("listed:")]) != LISTED_KEYS:
            raise Failed("a listing is incomplete")


@dataclass(frozen=True)
class Work:
    """What one operation costs a simulated cluster.

    :ivar calls: of each node.
    :ivar functions: the calls of each function, in all nodes.
    :ivar sends: the writes of all nodes to their sockets.
    :ivar syncs: of all disks.
    :ivar seconds: the virtual time of the row, divided by its operations.
    """

    calls: list[float]
    functions: dict[str, float]
    sends: float
    syncs: float
    seconds: float


class Simulation:
    """Simulated nodes, each with its own profiler."""

    def __init__(self, nodes: int, options: argparse.Namespace) -> None:
        self.network = Network(Random(options.seed), NetworkQuality())
        self.network.overhear = self._count_send
        self._profiles: dict[Host, Profile] = {}
        self._sends = 0
        founders = tuple(Address(f"127.0.0.{number + 1}", 8001) for number in range(nodes))
        config = partial(NodeConfig, founders=founders, partitions=partitions_for(nodes, options))
        self._machines = [
            Machine(
                config(name=f"node-{number}", listen=address),
                self.network,
                Random(f"{number} {options.seed}"),
                DiskQuality(),
            )
            for number, address in enumerate(founders, start=1)
        ]
        self.addresses = [*map(str, founders)]

    @contextmanager
    def running(self) -> Iterator[None]:
        """Start the nodes. All their code runs through `Host.run` or `SimulatedWorker.do`."""
        host_run, worker_do = Host.run, SimulatedWorker.do

        def run(host: Host, call: Callable[[], Any]) -> None:
            host_run(host, partial(self._profiled, host, call))

        def do(worker: SimulatedWorker, job: Callable[[], Any]) -> Deferred[Any]:
            return worker_do(worker, partial(self._profiled, worker._host, job))

        with (
            patch.object(Host, "run", run),
            patch.object(SimulatedWorker, "do", do),
            uncollected(),
            closing(self.network),
        ):
            for machine in self._machines:
                machine.start()
            yield

    def run(self, work: Coroutine[Any, Any, _Result]) -> _Result:
        """Advance the virtual time until *work* is done, and return its result."""
        outcome: list[Any] = []
        Deferred.fromCoroutine(work).addBoth(outcome.append)
        self.network.clock.run_until_filled(outcome, self.network.clock.now + VIRTUAL_SECONDS_MAX)
        if not outcome:
            raise Failed(f"no result after {VIRTUAL_SECONDS_MAX:g} virtual seconds")
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        result: _Result = outcome[0]
        return result

    def count(self, work: Coroutine[Any, Any, int]) -> Work:
        """Count the nodes' calls during *work*, which returns its number of operations."""
        profiles = {each.host: Profile(subcalls=False, builtins=False) for each in self._machines}
        self._profiles, self._sends = profiles, 0
        began, syncs = self.network.clock.now, self._syncs()
        operations = self.run(work)
        self._profiles = {}
        nodes = [*map(calls_of, profiles.values())]
        return Work(
            [node.total() / operations for node in nodes],
            {name: calls / operations for name, calls in sum(nodes, Counter[str]()).items()},
            self._sends / operations,
            (self._syncs() - syncs) / operations,
            (self.network.clock.now - began) / operations,
        )

    def _profiled(self, host: Host, call: Callable[[], Any]) -> Any:
        profile = self._profiles.get(host)
        return profile.runcall(call) if profile else call()

    def _count_send(self, transport: SimulatedTransport, _: bytes) -> None:
        self._sends += transport.host in self._profiles

    def _syncs(self) -> int:
        return sum(machine.disk.counts["syncs"] for machine in self._machines)


def calls_of(profile: Profile) -> Counter[str]:
    """Return the calls of each function, except those of the simulator and of this script."""
    calls = Counter[str]()
    for entry in profile.getstats():
        code: Any = entry.code
        if isinstance(code, str):  # the profiler's own method `disable`
            continue
        if not any(path in code.co_filename for path in UNCOUNTED_PATHS):
            calls[f"{Path(code.co_filename).stem}.{code.co_qualname}"] += entry.callcount
    return calls


def simulate(nodes: int, options: argparse.Namespace) -> dict[str, Work]:
    """Return the work of each row in a simulated cluster, and print its placement."""
    simulation, found = Simulation(nodes, options), {}
    with simulation.running():
        load = Workload(simulation.network.boot("127.0.1.1"), simulation.addresses, options)
        simulation.run(load.prepare())
        for row in options.rows:
            progress(f"{nodes} simulated nodes: {row}")
            simulation.run(load.warm_up(row))
            found[row] = simulation.count(load.run_once(row))
    progress("")
    partitions, most = load.cluster.partitions, max(Counter(load.cluster.leaders).values())
    print(f"\n{nodes} nodes, {partitions} partitions, of which a node leads up to {most}")
    return found


def print_counts(found: dict[str, Work], first: dict[str, Work], profile_lines: int) -> None:
    """Print the table of one cluster. The gain is that over the *first* cluster."""
    print_row("calls", "busiest", "gain", "all nodes", "max/mean", "sends", "syncs", "idle, %")
    for row, work in found.items():
        busiest, total = max(work.calls), sum(work.calls)
        gain, imbalance = max(first[row].calls) / busiest, busiest / mean(work.calls)
        idle = 100 * sum(found[IDLE].calls) * work.seconds / total if IDLE in found else "-"
        print_row(row, busiest, gain, total, imbalance, work.sends, work.syncs, idle)
        before = {} if found is first else first[row].functions
        growth = [(calls - before.get(name, 0), name) for name, calls in work.functions.items()]
        for calls, name in sorted(growth, reverse=True)[:profile_lines]:
            print(f"{calls:+23.1f}  {name}")


def print_row(title: str, *cells: float | str) -> None:
    texts = (c if isinstance(c, str) else f"{c:,.{2 if c < 100 else 0}f}" for c in cells)
    print(f"{title:<12}", *(f"{text:>10}" for text in texts), flush=True)


def cpu_microseconds(pid: int) -> float:
    """Return a process's CPU time. The 10 ms steps of `cpu_seconds` are too coarse when idle."""
    clock_id = ~pid << 3 | 2  # what clock_getcpuclockid(3) returns on Linux
    return time.clock_gettime_ns(clock_id) / 1000


@dataclass(frozen=True)
class CpuTime:
    """What one operation costs a real cluster.

    :ivar microseconds: of each node.
    :ivar rate: the operations in a second.
    """

    microseconds: list[float]
    rate: float

    def minus(self, idle: CpuTime) -> CpuTime:
        """Subtract what each node would have used in the same time without load."""
        pairs = zip(self.microseconds, idle.microseconds, strict=True)
        return CpuTime([used - base * idle.rate / self.rate for used, base in pairs], self.rate)


def mean_busiest(clusters: Iterable[CpuTime]) -> float:
    """Return the microseconds of a cluster's busiest node, as the mean over *clusters*."""
    return mean(max(each.microseconds) for each in clusters)


async def time_clusters(
    reactor: Any, clusters: int, size: int, options: argparse.Namespace
) -> dict[str, list[CpuTime]]:
    """Put load on real clusters at the same time. Print their CPU times, and return them by row."""

    async def measure(row: str, load: Workload, pids: list[int]) -> CpuTime:
        began, before = reactor.seconds(), {pid: cpu_microseconds(pid) for pid in pids}
        operations = await load.run_until(row, began + options.seconds)
        used = [(cpu_microseconds(pid) - old) / operations for pid, old in before.items()]
        return CpuTime(used, operations / (reactor.seconds() - began))

    title, found = f"{clusters} x {size} real nodes", {}
    with ExitStack() as stack:
        partitions = f"--partitions={partitions_for(size, options)}"
        started = [
            stack.enter_context(Nodes.running(size, partitions, "--groups=each"))
            for _ in range(clusters)
        ]
        loads = {Workload(reactor, each.addresses, options): each.node_pids for each in started}
        await concurrently(load.prepare() for load in loads)
        for row in options.rows:
            progress(f"{title}: {row}")
            await concurrently(load.warm_up(row) for load in loads)
            found[row] = await concurrently(measure(row, *each) for each in loads.items())
        for load in loads:
            await load.client.close()
    progress("")
    print(f"\n{title}")
    print_times(found, size)
    return found


def print_times(found: dict[str, list[CpuTime]], size: int) -> None:
    """Print the means over clusters of *size* nodes. Only "cores used" is their sum."""
    print_row("CPU, µs", "busiest", "all nodes", "max/mean", "ops/s/node", "cores used", "idle, %")
    cores = {row: sum(sum(t.microseconds) * t.rate for t in found[row]) / 1e6 for row in found}
    for row, times in found.items():
        busiest, total = mean_busiest(times), mean(sum(each.microseconds) for each in times)
        rate = "-" if row == IDLE else mean(each.rate for each in times) / size
        idle = 100 * cores[IDLE] / cores[row]
        print_row(row, busiest, total, busiest * size / total, rate, cores[row], idle)


async def compare(
    reactor: Any, counts: dict[int, dict[str, Work]], options: argparse.Namespace
) -> None:
    """Print the gains by the CPU time of real nodes, beside the gain by the *counts*."""
    first, *sizes = counts
    alone = await time_clusters(reactor, 1, first, options)
    for size in sizes:
        small = await time_clusters(reactor, size // first, first, options)
        large = await time_clusters(reactor, 1, size, options)
        print(f"\n{size} nodes against {first}")
        print_row("gain", "simulated", "raw", "same share", "minus idle")
        for row in options.rows:
            simulated = max(counts[first][row].calls) / max(counts[size][row].calls)
            gains = (mean_busiest(each[row]) / mean_busiest(large[row]) for each in (alone, small))
            before, after = (
                mean_busiest(map(CpuTime.minus, each[row], each[IDLE], strict=False))
                for each in (small, large)
            )
            print_row(row, simulated, *gains, "-" if row == IDLE else before / after)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="The busiest node's work as a cluster grows")
    number = partial(parser.add_argument, type=int, metavar="N")
    number("--nodes", nargs="+", help="the sizes (3 6 12 24 48, or 3 12 with --real)")
    parser.add_argument(
        "--partitions",
        type=int,
        choices=[1 << bits for bits in range(13)],
        metavar="N",
        help="a power of two, for all sizes (the first that gives each node five)",
    )
    number("--keys", default=64, help="in each partition, and so its puts and gets (64)")
    number("--in-flight", default=21, help="operations for each node, except listings (21)")
    number("--seed", default=42, help="of the simulator and the order of keys (42)")
    number("--profile", default=0, help="list the N functions whose calls have grown most")
    parser.add_argument("--only", action="append", choices=ROWS, help="a row; may be repeated")
    parser.add_argument("--real", action="store_true", help="also measure real nodes")
    parser.add_argument(
        "--seconds", type=seconds, default=5.0, metavar="S", help="of each row on real nodes (5)"
    )
    options = parser.parse_args()
    options.nodes = options.nodes or ([3, 12] if options.real else [3, 6, 12, 24, 48])
    if options.real and options.only:
        options.only.append(IDLE)
    options.rows = [row for row in ROWS if row in (options.only or ROWS)]
    if min(*options.nodes, options.keys, options.in_flight) < 1:
        parser.error("--nodes, --keys and --in-flight must be at least 1")
    if max(options.nodes) > NODES_MAX:
        parser.error(f"--nodes must be at most {NODES_MAX}")
    if options.real and any(size % options.nodes[0] for size in options.nodes):
        parser.error("with --real, each of --nodes must be a multiple of the first")
    return options


def main() -> None:
    options, about = parse_options(), facts()
    counts: dict[int, dict[str, Work]] = {}
    with script():
        # Simulated nodes would catch KeyboardInterrupt, and they leave nothing to clean up.
        interrupt = signal.signal(signal.SIGINT, signal.SIG_DFL)
        for nodes in options.nodes:
            counts[nodes] = simulate(nodes, options)
            print_counts(counts[nodes], counts[options.nodes[0]], options.profile)
        signal.signal(signal.SIGINT, interrupt)
        if options.real:
            react(compare, counts, options)
    print(about)


if __name__ == "__main__":
    main()
