"""Measures the job queue beside other queues, and Celery on kvtwist beside Celery on Redis.

All get jobs of 100 bytes, and a handler that only notes when it starts. The queues take turns, each
time on new servers. First, idle workers get single jobs. Then the same number of new workers drain
a backlog. After a warm-up, the time runs until the server has no unfinished job. If that takes too
long, the jobs that have started count.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from importlib.metadata import version
from importlib.util import find_spec
from statistics import median, quantiles
from typing import NamedTuple

from harness.job_starts import (
    COMPUTE_SECONDS,
    GO,
    JOBS_MAX,
    READY,
    holds_within,
    open_starts,
    value_of,
)
from harness.machine import descendants, facts, family_cpu_seconds, private_bytes
from harness.nodes import Nodes
from harness.script import Failed, progress, script, seconds, span
from kvtwist import blocking
from kvtwist.testing.processes import Processes
from peers.job_queues import INSTALL, QUEUES, TIMEOUT_SECONDS, JobQueue
from peers.redis_server import start_redis
from tests.processes.postgresql import PostgresqlServer

JOBS_PER_PUT = 100
WARM_UP_JOBS = 3
SAMPLES_MIN = 5
CONNECT_SECONDS = 1.0
PAUSE_SECONDS = 0.02
COLUMNS = {
    "jobs/s": ",.0f",
    "CPU ms": ".2f",
    "work ms": ".2f",
    "p50 ms": ".1f",
    "p90 ms": ".1f",
    "MB": ".0f",
}
DURABILITY = {
    "kvtwist": "three nodes; each write is synced on two, and survives the loss of a node",
    "postgresql": "one PostgreSQL server with fsync and synchronous_commit; not replicated",
    "redis": "one Redis server with appendfsync always; not replicated",
}


class Servers(NamedTuple):
    """:ivar analyze: gives PostgreSQL the statistics that it would have after a longer run."""

    processes: Processes
    address: str
    pids: list[int]
    analyze: Callable[[], object] = lambda: None


class Figures(NamedTuple):
    """Of one queue in one round. The fields begin with those of `COLUMNS`."""

    jobs_per_second: float
    cpu_ms: float
    workers_cpu_ms: float
    p50_ms: float
    p90_ms: float
    workers_mb: float
    slot_mb: float


@contextmanager
def running_servers(kind: str) -> Iterator[Servers]:
    if kind == "kvtwist":
        with Nodes.running() as nodes:
            with blocking.Client(nodes.peers, timeout_seconds=TIMEOUT_SECONDS) as kv:
                kv.count("")  # waits for the leader of each partition
            yield Servers(nodes, nodes.peers, nodes.node_pids)
        return
    with closing(Processes(nodes=0)) as processes:
        if kind == "postgresql":
            sql = PostgresqlServer(processes)
            yield Servers(processes, sql.url, [sql.server.pid], lambda: sql.sql("ANALYZE"))
        else:
            redis, port = start_redis(processes, is_durable=True)
            yield Servers(processes, f"redis://127.0.0.1:{port}", [redis.pid])


class Round:
    """One measurement of one queue."""

    def __init__(
        self, name: str, queue: JobQueue, servers: Servers, options: argparse.Namespace
    ) -> None:
        self._name, self._queue, self._servers, self._options = name, queue, servers, options
        self._starts = open_starts(servers.processes.directory)
        self._starts[COMPUTE_SECONDS] = options.compute
        self._last_job = 0

    def measure(self) -> Figures:
        self._queue.prepare()
        for value in self._new_values(self._queue.first_jobs):
            self._queue.put(value)
        with self._workers():
            waits_ms = self._latencies_ms()
        backlog = self._fill()
        with self._workers() as pids:
            drained = self._drain(backlog, pids)
            own_mb, children_mb = private_bytes(pids) / 1e6, private_bytes(descendants(pids)) / 1e6
        slot_mb = children_mb / (self._queue.first_jobs or 1)
        p90_ms = quantiles(waits_ms, n=10, method="inclusive")[-1]
        return Figures(*drained, median(waits_ms), p90_ms, own_mb + children_mb, slot_mb)

    def _latencies_ms(self) -> list[float]:
        time.sleep(CONNECT_SECONDS)
        waits_ms, end = list[float](), time.monotonic() + self._options.seconds / 2
        while len(waits_ms) < WARM_UP_JOBS + SAMPLES_MIN or time.monotonic() < end:
            (value,), began = self._new_values(1), time.monotonic()
            self._queue.put(value)
            self._wait("started a job", lambda: self._starts[self._last_job])
            waits_ms.append(1000 * (self._starts[self._last_job] - began))
            time.sleep(PAUSE_SECONDS)
        self._wait("finished its jobs", lambda: not self._queue.unfinished())
        return waits_ms[WARM_UP_JOBS:]

    def _fill(self) -> memoryview[float]:
        """Put the backlog, and return the starts of its jobs."""
        first = self._last_job + 1
        for left in range(self._options.jobs, 0, -JOBS_PER_PUT):
            self._queue.put_many(self._new_values(min(left, JOBS_PER_PUT)))
        self._servers.analyze()
        return self._starts[first : self._last_job + 1]

    def _drain(self, backlog: memoryview[float], pids: list[int]) -> tuple[float, float, float]:
        """Return the jobs a second, and the CPU time for each in ms: in all, and of the workers."""
        self._wait("started a job", lambda: any(backlog))
        holds_within(CONNECT_SECONDS, lambda: backlog[len(backlog) // 10])
        servers_before = family_cpu_seconds(self._servers.pids)
        cpu_before, began = family_cpu_seconds(pids), time.monotonic()
        if holds_within(self._options.seconds, lambda: backlog[-1] and all(backlog)):
            self._wait("finished its jobs", lambda: not self._queue.unfinished())
        end, cpu = time.monotonic(), family_cpu_seconds(pids) - cpu_before
        servers_cpu = family_cpu_seconds(self._servers.pids) - servers_before
        jobs = sum(began < each <= end for each in backlog)
        if not (jobs and cpu):
            raise Failed(f"{self._name} ran too few jobs to measure: raise --jobs and --seconds")
        return jobs / (end - began), 1000 * (cpu + servers_cpu) / jobs, 1000 * cpu / jobs

    @contextmanager
    def _workers(self) -> Iterator[list[int]]:
        """Start the workers at the same moment, and yield their process ids."""
        servers, slots = self._servers, self._options.slots
        self._starts[GO] = 0
        command = (sys.executable, __file__, f"--slots={slots}", "--work", self._name)
        workers = [
            servers.processes.run((*command, servers.address), f"worker-{number}")
            for number in range(self._queue.process_count(self._options.processes, slots))
        ]
        for worker in workers:
            worker.wait_for(READY, TIMEOUT_SECONDS)
        first_jobs = self._queue.first_jobs
        self._wait("filled its slots", lambda: workers[0].output.count(READY) >= first_jobs)
        self._starts[GO] = 1
        try:
            yield [worker.pid for worker in workers]
        finally:
            for worker in workers:
                if worker.status is not None:
                    raise Failed(f"a worker of {self._name} has ended:\n{worker.output}")
                worker.kill_all()

    def _new_values(self, count: int) -> list[str]:
        first, self._last_job = self._last_job + 1, self._last_job + count
        return [value_of(first + each) for each in range(count)]

    def _wait(self, what: str, holds: Callable[[], object]) -> None:
        if not holds_within(TIMEOUT_SECONDS, holds, PAUSE_SECONDS):
            raise Failed(f"{self._name} has not {what} within {TIMEOUT_SECONDS} s")


def missing(queue: type[JobQueue]) -> str:
    """Return why a queue cannot be measured; empty if it can."""
    if not find_spec(queue.package):
        return INSTALL
    if queue.server == "redis" and not shutil.which("redis-server"):
        return "install redis-server"
    return PostgresqlServer.missing() if queue.server == "postgresql" else ""


def report(results: dict[str, list[Figures]]) -> Iterator[str]:
    medians = {
        name: Figures(*map(median, zip(*rounds, strict=True))) for name, rounds in results.items()
    }
    first = next(iter(results))
    titles = "".join(f"{title:>9}{'ratio':>7}" for title in COLUMNS)
    yield f"{'':<17}{titles}  range of jobs/s"
    for name, figures in medians.items():
        columns = zip(figures, medians[first], COLUMNS.values(), strict=False)
        cells = "".join(f"{own:>9{spec}}{base / own:>7.2f}" for own, base, spec in columns)
        yield f"{name:<17}{cells}  {span([each.jobs_per_second for each in results[name]])}"
    yield f"\nratio: the median of {first}, divided by that of the row"
    yield "CPU ms: of the servers and the workers, for each drained job"
    yield "work ms: the workers' part of that, with their child processes"
    yield "MB: the private memory of the workers and their child processes, after the drain"
    for name, figures in medians.items():
        if figures.slot_mb:
            yield f"  a slot of {name}, with any guard: {figures.slot_mb:.1f} MB"
    yield "p50, p90: from before a put to the start of its handler, with idle workers\n"
    for name in results:
        queue = QUEUES[name]
        yield f"{name} {version(queue.package)}: {DURABILITY[queue.server]}\n  It {queue.remark}."


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add, counts = parser.add_argument, range(1, 100)
    add("--only", action="append", choices=QUEUES, help="a queue; may be repeated")
    add("--rounds", type=int, default=3, choices=counts, metavar="N", help="(3)")
    add("--seconds", type=seconds, default=3.0, help="the longest drain (3)")
    add("--jobs", type=int, default=5000, metavar="N", help="in the backlog (5000)")
    add("--processes", type=int, default=2, choices=counts, metavar="N", help="of workers (2)")
    add("--slots", type=int, default=16, choices=counts, metavar="N", help="in each process (16)")
    add("--compute", type=seconds, default=0.0, metavar="SECONDS", help="CPU time of a job (none)")
    add("--work", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not JOBS_PER_PUT <= options.jobs <= JOBS_MAX // 2:
        parser.error(f"--jobs is {JOBS_PER_PUT} to {JOBS_MAX // 2}, not {options.jobs}")
    return options


def main() -> None:
    options = parse_options()
    if options.work:
        name, address = options.work
        QUEUES[name](address).work(options.slots)
        return
    about = facts("postgresql", "redis")
    results: dict[str, list[Figures]] = {}
    for name in options.only or QUEUES:
        if why := missing(QUEUES[name]):
            print(f"without {name}: {why}")
        else:
            results[name] = []
    with script():
        if not results:
            raise Failed("none of these queues is installed")
        for name in [*results] * options.rounds:
            progress(f"round {len(results[name]) + 1}: {name}")
            kind = QUEUES[name]
            with running_servers(kind.server) as servers, closing(kind(servers.address)) as queue:
                results[name].append(Round(name, queue, servers, options).measure())
    progress("")
    print(*report(results), sep="\n")
    workers = f"{options.processes} processes with {options.slots} slots each"
    print(f"\nworkers, unless stated above: {workers}{about}")


if __name__ == "__main__":
    main()
