"""``kvcli bench``: sends load from one process, and reports the rate and the latencies.

A fixed number of operations is in flight (a *closed loop*): each answer starts the next operation.
So the latencies belong to the highest rate that this number of clients reaches. A cluster that
stalls gets fewer requests while it stalls.
"""

from __future__ import annotations

import math
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.interfaces import IReactorTime

from kvtwist.cli.bench.workload import LatencyHistogram, Random01, Tally, Workload
from kvtwist.cli.existing_keys import value_sizes
from kvtwist.cli.exit_codes import EXIT_OK, EXIT_UNAVAILABLE, EXIT_UNKNOWN
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.run import MakeClient, exit_code_of, run
from kvtwist.cli.show import Printer, counted, json_of, table
from kvtwist.cli.signals import Interruption
from kvtwist.client import Client
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.raft_terms import majority
from kvtwist.core.text import excerpt
from kvtwist.errors import KvtwistError, ManyFailed
from kvtwist.runtime.gather import all_of

DRAIN_SECONDS = 1.0
"""How long an interrupted run waits for operations in flight."""
PREPARE_KEYS = 1000
"""The number of keys in each ``put_many`` of the preparation. It can show progress and stop between
two of them."""
ADDS_IN_FLIGHT = 256
PROGRESS_SECONDS = 1.0
PERCENTILES = {"p50": 50.0, "p90": 90.0, "p99": 99.0, "p99.9": 99.9}


class Load:
    """Runs a workload once, and collects the results.

    :param clock: measures the latencies, and limits the time of the run.

    :ivar prepared: the number of keys that were found or written before the measurement.
    :ivar read_sizes: how many gets have read a value of each length.
    :ivar interrupted: whether the run was ended early.
    :ivar partition_map: the topology; ``None`` until it is known.
    """

    def __init__(self, client: Client, workload: Workload, clock: IReactorTime) -> None:
        self.workload = workload
        self.gets = Tally("get", writes=False)
        self.puts = Tally("put", writes=True)
        self.prepared = 0
        self.read_sizes: Counter[int] = Counter()
        self.interrupted = False
        self.partition_map: PartitionMap | None = None
        self._client = client
        self._clock = clock
        self._began_seconds: float | None = None
        self._ended_seconds: float | None = None
        self._left = math.inf
        self._end_seconds = math.inf
        self._over: Deferred[object] = Deferred()

    @property
    def tallies(self) -> list[Tally]:
        """The results of each kind of operation that the workload has."""
        gets = [self.gets] if self.workload.read_share > 0 else []
        return [*gets, self.puts] if self.workload.read_share < 1 else gets

    @property
    def answered(self) -> int:
        """The number of operations that were done."""
        return self.gets.answered + self.puts.answered

    @property
    def failed(self) -> int:
        """The number of operations that were not done, or perhaps not."""
        return sum(tally.not_done + tally.unknown for tally in self.tallies)

    @property
    def used_sizes(self) -> Counter[int]:
        """How many operations have read or sent a value of each length."""
        return self.read_sizes + Counter({self.workload.value_bytes: self.puts.started})

    @property
    def has_begun(self) -> bool:
        """Whether the measurement has started."""
        return self.gets.started + self.puts.started > 0

    @property
    def elapsed_seconds(self) -> float:
        """The duration of the measurement so far."""
        if self._began_seconds is None:
            return 0.0
        ended = self._ended_seconds
        return (self._clock.seconds() if ended is None else ended) - self._began_seconds

    async def run(self) -> None:
        """Prepare the keys, then measure.

        :raises KvtwistError: there is no cluster, or a key could not be written before the
            measurement.
        """
        Deferred.fromCoroutine(self._work()).addBoth(self._end)
        await self._over
        self._ended_seconds = self._clock.seconds()
        for tally in self.tallies:
            tally.abandon()

    def interrupt(self) -> None:
        """Start no more operations, and soon stop waiting for those in flight."""
        self.interrupted = True
        self._clock.callLater(DRAIN_SECONDS, self._end)

    def _end(self, result: object = None) -> None:
        if not self._over.called:
            self._over.callback(result)

    async def _work(self) -> None:
        self.partition_map = await self._client.topology()
        await self._prepare()
        await self._measure()

    async def _prepare(self) -> None:
        keys, value = self.workload.keys_to_prepare, self.workload.value()
        while self.prepared < keys and not self.interrupted:
            end = min(self.prepared + PREPARE_KEYS, keys)
            wanted = [self.workload.key(at) for at in range(self.prepared, end)]
            sizes = await value_sizes(self._client, wanted)
            if self.workload.has_own_keys:
                unfit = [key for key in wanted if sizes.get(key) != len(value)]
                await self._client.put_many(dict.fromkeys(unfit, value))
            else:
                await self._create([key for key in wanted if key not in sizes], value)
            self.prepared = end

    async def _create(self, keys: list[bytes], value: bytes) -> None:
        """A bulk write is faster, but would replace a key that an application has just created."""
        left = iter(keys)

        async def add_some() -> None:
            for key in left:
                await self._client.add(key, value)

        await all_of(Deferred.fromCoroutine(add_some()) for _ in range(ADDS_IN_FLIGHT))

    async def _measure(self) -> None:
        random = Random(self.workload.seed).random
        choose, value = self.workload.choice(random), self.workload.value()
        limit = self.workload.seconds
        self._left = math.inf if self.workload.count is None else self.workload.count
        self._began_seconds = self._clock.seconds()
        self._end_seconds = math.inf if limit is None else self._began_seconds + limit
        slots = [self._slot(random, choose, value) for _ in range(self.workload.in_flight)]
        await gatherResults(map(Deferred.fromCoroutine, slots), consumeErrors=True)

    async def _slot(self, random: Random01, choose: Callable[[], int], value: bytes) -> None:
        """Send one operation after the other. This loop is kept short, because it shares the
        processor with the measured nodes."""
        client, key_of, seconds = self._client, self.workload.key, self._clock.seconds
        read_share = self.workload.read_share
        while self._left > 0 and not self.interrupted and (began := seconds()) < self._end_seconds:
            self._left -= 1
            reads = random() < read_share
            tally = self.gets if reads else self.puts
            tally.started += 1
            try:
                if not reads:
                    await client.put(key_of(choose()), value)
                elif (record := await client.get(key_of(choose()))) is None:
                    tally.not_found += 1
                else:
                    self.read_sizes[len(record.value)] += 1
            except KvtwistError as error:
                tally.failed(error)
            else:
                tally.latencies.add(seconds() - began)


class BenchProgress:
    """Shows once a second how far a load is."""

    def __init__(self, load: Load, line: ProgressLine) -> None:
        self._load = load
        self._line = line
        self._shown = (0.0, 0)

    def start(self, clock: IReactorTime) -> Callable[[], None]:
        """Return a function that stops it and clears the line."""
        updates = task.LoopingCall(lambda: self._line.show(self._text()))
        updates.clock = clock
        updates.start(PROGRESS_SECONDS)

        def stop() -> None:
            if updates.running:
                updates.stop()
            self._line.clear()

        return stop

    def _text(self) -> str:
        load = self._load
        if load.interrupted:
            return "interrupted: waiting for the last answers"
        if not load.has_begun:
            of = load.workload.keys_to_prepare
            return f"writing keys: {load.prepared:,} of {of:,}" if of else "reaching the cluster"
        now = (load.elapsed_seconds, load.answered)
        seconds, answered = now[0] - self._shown[0], now[1] - self._shown[1]
        self._shown = now
        failed = f", {load.failed:,} failed" if load.failed else ""
        return f"{_progress(load)}: {_rate(answered, seconds):,.0f} per second{failed}"


def _progress(load: Load) -> str:
    """How far a run is, by each of its limits."""
    seconds, count = load.workload.seconds, load.workload.count
    of_seconds = f" of {seconds:g}" if seconds is not None else ""
    of_count = f" of {count:,}" if count is not None else ""
    ended = load.answered + load.failed
    return f"{load.elapsed_seconds:.0f}{of_seconds} s, {ended:,}{of_count} operations"


def _rate(number: int, seconds: float) -> float:
    return number / seconds if seconds > 0 else 0.0


# -- the report -----------------------------------------------------------------------------------


def exit_code(load: Load) -> int:
    """Return the exit code: whether everything was done, and if not, whether an outcome is
    unknown."""
    if any(tally.unknown for tally in load.tallies):
        return EXIT_UNKNOWN
    return EXIT_UNAVAILABLE if load.failed or not load.has_begun else EXIT_OK


def report_object(load: Load) -> dict[str, Any]:
    """Return the report as a JSON object."""
    workload, seconds, sizes = load.workload, load.elapsed_seconds, load.used_sizes
    return {
        "workload": {
            "read_share": workload.read_share,
            "in_flight": workload.in_flight,
            "value_bytes": max(sizes, key=sizes.__getitem__, default=None),
            "value_bytes_min": min(sizes, default=None),
            "value_bytes_max": max(sizes, default=None),
            "keys": workload.keys,
            **json_of("prefix", workload.prefix),
            "zipf_exponent": workload.zipf_exponent,
            "seconds": workload.seconds,
            "count": workload.count,
            "seed": workload.seed,
        },
        **_durability_object(load.partition_map),
        "keys_prepared": load.prepared,
        "interrupted": load.interrupted,
        "seconds": round(seconds, 6),
        "operations_per_second": round(_rate(load.answered, seconds), 1),
        "operations": {tally.name: _tally_object(tally, seconds) for tally in load.tallies},
    }


def _durability_object(partition_map: PartitionMap | None) -> dict[str, Any]:
    if partition_map is None:
        return {}
    return {"durable": partition_map.settings.durable, "replicas": _replicas(partition_map)}


def _tally_object(tally: Tally, seconds: float) -> dict[str, Any]:
    def counts(is_unknown: bool) -> dict[str, int]:
        problems = tally.problems.items()
        return {name: one.count for name, one in problems if one.is_unknown is is_unknown}

    latencies = _latencies_ms(tally.latencies)
    return {
        "done": tally.done,
        "not_found": tally.not_found,
        "not_done": counts(False),
        "unknown": counts(True),
        "first_errors": {name: problem.first for name, problem in tally.problems.items()},
        "operations_per_second": round(_rate(tally.answered, seconds), 1),
        "latency_ms": {name: round(value, 3) for name, value in latencies.items()} or None,
    }


def _latencies_ms(latencies: LatencyHistogram) -> dict[str, float]:
    """Return the figures by name; an empty dictionary if nothing was measured."""
    if not latencies.count:
        return {}
    return {
        "mean": latencies.mean_seconds() * 1e3,
        **{name: latencies.percentile_seconds(at) * 1e3 for name, at in PERCENTILES.items()},
        "max": latencies.seconds_max * 1e3,
    }


def report_lines(load: Load, columns_max: int | None = None) -> list[str]:
    """Return the report as text."""
    if not load.has_begun:
        early = "interrupted before anything was measured"
        return [early if load.interrupted else "nothing was measured: the time was too short"]
    seconds = load.elapsed_seconds
    ended = ", interrupted" if load.interrupted else ""
    return [
        _workload_line(load.workload, load.used_sizes),
        *_durability_lines(load.partition_map),
        f"{counted(load.answered, 'operation')} in {seconds:.2f} s{ended}: "
        f"{_rate(load.answered, seconds):,.0f} per second",
        "",
        *table(
            ("OPERATION", "PER SECOND", "DONE", "NOT FOUND", "NOT DONE", "UNKNOWN"),
            [_counts_row(tally, seconds) for tally in load.tallies],
            columns_max,
        ),
        "",
        *table(
            ("LATENCY, MS", "MEAN", *(name.upper() for name in PERCENTILES), "MAX"),
            [_latency_row(tally) for tally in load.tallies],
            columns_max,
        ),
        *_problem_lines(load.tallies),
    ]


def _workload_line(workload: Workload, sizes: Counter[int]) -> str:
    exponent = workload.zipf_exponent
    choice = "uniform" if exponent is None else f"zipf {exponent:g}"
    return (
        f"{workload.read_share:.0%} gets, {workload.in_flight:,} in flight, "
        f"{counted(workload.keys, 'key')} ({choice}), {_values(sizes)}"
    )


def _values(sizes: Counter[int]) -> str:
    if not sizes:
        return "no values"
    least = f"{min(sizes):,} to " if len(sizes) > 1 else ""
    return f"values of {least}{max(sizes):,} bytes"


def _replicas(partition_map: PartitionMap) -> int:
    """Return the number of replicas of each partition."""
    return len(partition_map.replicas[0]) if partition_map.settings.durable else 1


def _durability_lines(partition_map: PartitionMap | None) -> Iterator[str]:
    """Yield what the cluster does for a put. Only figures of clusters that do the same are
    comparable."""
    if partition_map is None:
        return
    replicas = _replicas(partition_map)
    if partition_map.engine:
        yield f"through a gateway: the data is in {partition_map.engine}"
    elif not partition_map.settings.durable:
        yield "not durable: values are in the memory of one node"
    elif replicas == 1:
        yield "durable: a put is synced to the disk of one node before it is answered"
    else:
        needed = majority(replicas)
        yield f"durable: a put is synced to {needed} of {replicas} disks before it is answered"


def _counts_row(tally: Tally, seconds: float) -> list[str]:
    numbers = (tally.done, tally.not_found, tally.not_done, tally.unknown)
    rate = _rate(tally.answered, seconds)
    return [tally.name, f"{rate:,.0f}", *(f"{number:,}" for number in numbers)]


def _latency_row(tally: Tally) -> list[str]:
    figures = [f"{value:,.2f}" for value in _latencies_ms(tally.latencies).values()]
    return [tally.name, *(figures or ["-"] * (len(PERCENTILES) + 2))]


def _problem_lines(tallies: list[Tally]) -> Iterator[str]:
    problems = [(tally, *item) for tally in tallies for item in tally.problems.items()]
    if problems:
        yield ""
    for tally, name, problem in problems:
        outcome = "unknown" if problem.is_unknown else "not done"
        yield f"{tally.name}: {problem.count:,} {outcome}, {name}; the first: {problem.first}"


# -- the process ----------------------------------------------------------------------------------


async def bench(load: Load, printer: Printer, clock: IReactorTime, progress: ProgressLine) -> int:
    """Run *load*, print the report, and return the exit code."""
    end_progress = BenchProgress(load, progress).start(clock)
    try:
        await load.run()
    except ManyFailed as error:
        printer.error(f"the keys to read could not be written: {error}")
        return max(map(exit_code_of, error.errors.values()))
    finally:
        end_progress()
    if others := load.read_sizes.total() - load.read_sizes[load.workload.value_bytes]:
        printer.error(
            f"warning: {counted(others, 'get')} read another size than --value-bytes, because "
            "existing keys were kept: use a --prefix that begins with bench:, without --no-prepare"
        )
    if printer.as_json:
        printer.object(report_object(load))
    else:
        for line in report_lines(load, printer.columns_max):
            printer.line(line)
    return exit_code(load)


async def overwritten(workload: Workload, client: Client) -> str | None:
    """Say how many existing keys the puts can hit; ``None`` if there is none."""
    prefix, count = workload.prefix, 0
    async for item in client.scan(prefix, start=prefix + b"0", end=prefix + b":", keys_only=True):
        count += workload.has_key(item.key)
    return f"up to {counted(count, 'key')} with the prefix {excerpt(prefix)}" if count else None


def run_bench(make_client: MakeClient, printer: Printer, workload: Workload) -> None:
    """Run *workload*, print the report, and exit. Ctrl-C ends it early."""
    run(lambda reactor: _run(reactor, make_client, printer, workload))


async def _run(reactor: Any, make_client: MakeClient, printer: Printer, workload: Workload) -> int:
    try:
        client = make_client(reactor)
        load = Load(client, workload, reactor)
        Interruption(lambda: reactor.callFromThread(load.interrupt))
        return await bench(load, printer, reactor, ProgressLine(sys.stderr))
    except KvtwistError as error:
        printer.error(str(error))
        return exit_code_of(error)
