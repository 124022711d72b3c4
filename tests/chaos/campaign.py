"""One run, from the bootstrap of the cluster to the verdict."""

from __future__ import annotations

import signal
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, gatherResults
from twisted.internet.error import ReactorNotRunning
from twisted.internet.task import LoopingCall, deferLater

from kvtwist.core.ring import partition_of
from tests.chaos import evidence
from tests.chaos.cluster import Cluster
from tests.chaos.faults import Faults, Happened
from tests.chaos.load import VISIT_MARK, History, Keys, Worker, read_all
from tests.chaos.members import Changes
from tests.chaos.network import Network
from tests.chaos.outages import Condition, Span, longest, without_stalls
from tests.chaos.report import Report, counted, told, too_little
from tests.chaos.schedule import Schedule
from tests.linearizability.history import Kind, Operation

OVERTIME_SECONDS_MAX = 60.0
RECOVERY_SECONDS_MAX = 30.0
END_SECONDS_MAX = 20.0
"""Much more than the deadline of 5 s that every operation has."""
STOP_SECONDS_MAX = 15.0
OUTAGE_SECONDS_MAX = 10.0
"""The limit in good times. An election takes one or two seconds, and longer on a busy machine."""
KEYS_PER_PARTITION = 2
WATCH_SECONDS = 0.2
_STALL_SECONDS_MIN = 1.0
_INTERRUPTIONS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings of a run.

    :ivar pace: operations per second of each client in each partition.
    :ivar answers_min: the load goes on until it has so many, for `OVERTIME_SECONDS_MAX` at most.
    :ivar changes: what changes all the time; ``None`` if replicas cannot move.
    :ivar switches: whether the layout is switched all the time.
    :ivar cache: whether further clients write evictable keys.
    :ivar options: for every node, in addition to ``--partitions``.
    :ivar engine: what is behind the nodes, if they are gateways. Then *partitions* only divide the
        keys among the lanes of the clients.
    """

    seed: int
    seconds: float
    nodes: int
    clients: int
    partitions: int
    pace: float
    answers_min: int
    schedule: Schedule
    changes: Changes | None = None
    options: tuple[str, ...] = ()
    no_network: str = ""
    engine: str = ""
    transactions: bool = False
    switches: bool = False
    cache: bool = False


class Campaign(ABC):
    """A run, with a cluster that is already founded: what runs of nodes and of gateways share.

    :param say: called with the faults and the changes of the members.

    :ivar history: all operations of the clients, in seconds since roughly the beginning of the
        load.
    :ivar report: complete after `judge`.
    """

    _faults: Faults

    def __init__(
        self,
        reactor: Any,
        plan: Plan,
        cluster: Cluster,
        network: Network | None,
        say: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._plan = plan
        self._cluster = cluster
        self._network = network
        self._keys = Keys.of(plan.partitions, KEYS_PER_PARTITION)
        self._print = say
        origin = time.monotonic()
        self._clock = lambda: time.monotonic() - origin
        self.history = History(self._clock)
        self._began = self._ended = 0.0
        self._looked = 0.0
        self._stalls: list[Span] = []
        self.report = Report(
            plan.seed,
            plan.seconds,
            plan.nodes,
            plan.clients,
            plan.partitions,
            plan.no_network or "namespaces",
        )
        self._problems = self.report.problems

    async def run(self) -> None:
        """Run load and faults, wait for the recovery, read everything again, and stop all nodes."""
        plan = self._plan
        await self._begin()
        workers = [self._worker(number) for number in range(1, plan.clients + 1)]
        watch: LoopingCall = LoopingCall(self._look)
        watch.clock = self._reactor
        self._looked = self._clock()
        watch.start(WATCH_SECONDS)
        working = gatherResults(
            [Deferred.fromCoroutine(worker.run()) for worker in workers], consumeErrors=True
        )
        self._began = self._clock()
        await self._disturb()
        for worker in workers:
            worker.end()
        try:
            await working.addTimeout(END_SECONDS_MAX, self._reactor)
        except TimeoutError:
            self._problems.append(f"some operations did not end within {END_SECONDS_MAX:g} s")
        unread = await read_all(
            self._reactor, self._cluster.peers, self._keys, self.history, RECOVERY_SECONDS_MAX
        )
        self._problems += [f"{key!r} could not be read in the end" for key in unread]
        for worker in workers:
            await worker.close()
        await self._end()
        watch.stop()
        self._cluster.look()

    def stop(self) -> None:
        """Stop all nodes. This blocks, because nothing else runs."""
        self._problems += self._cluster.stop_all(STOP_SECONDS_MAX)
        self._problems += self._cluster.ended_unasked
        self._problems += self._faults.problems
        self._problems += self._cluster.problems()

    def judge(self) -> Report:
        """Complete the report: counts, outages, and the results of the checker."""
        report, plan = self.report, self._plan
        operations = self.history.recorder.operations()
        report.operations = counted(operations)
        answered = sum(
            each.is_answered and self._began < (each.returned or 0) < self._ended
            for each in operations
        )
        report.answered_per_second = answered / max(1e-9, self._ended - self._began)
        report.errors = dict(self.history.errors)
        report.visit_errors = dict(self.history.visit_errors)
        report.error_examples = dict(self.history.examples)
        happened = self._happened()
        report.faults = dict(Counter(each.fault.kind.value for each in happened))
        report.skipped = {kind.value: n for kind, n in self._faults.skipped.items()}
        report.stops_seconds = _rounded(self._faults.stops_seconds)
        report.starts_seconds = _rounded(self._faults.starts_seconds)
        self._measure_outages(operations, happened)
        began = time.monotonic()
        report.wrong = self._wrong_with(operations)
        report.judged = (
            f"{len(operations):,} operations on {len(self._keys.all)} keys, "
            f"{time.monotonic() - began:.1f} s"
        )
        report.too_little = too_little(report, plan.schedule, operations, plan.answers_min)
        if not any(each.is_answered and each.client.endswith(VISIT_MARK) for each in operations):
            report.too_little.append("no visitor got an answer")
        return report

    def keep(self, directory: Path) -> None:
        """Save everything that may help to find the cause of a failure."""
        self._cluster.keep(directory)
        evidence.write(directory / evidence.FILE, self.history.recorder.operations())

    @abstractmethod
    async def _begin(self) -> None:
        """Called before the load begins."""

    @abstractmethod
    async def _disturb(self) -> None:
        """Make the faults, and call `_last` and `_recover`. The load ends afterwards."""

    @abstractmethod
    async def _end(self) -> None:
        """Called after the last read."""

    @abstractmethod
    def _good_times(self, conditions: list[Condition]) -> list[list[Span]]:
        """Return for each partition when it had to accept writes."""

    @abstractmethod
    def _wrong_with(self, operations: tuple[Operation, ...]) -> list[str]:
        """Return all errors in what the clients saw."""

    def _happened(self) -> list[Happened]:
        return self._faults.happened

    def _answers(self) -> int:
        return sum(each.is_answered for each in self.history.recorder.operations())

    def _has_enough(self) -> bool:
        return self._answers() >= self._plan.answers_min

    async def _last(self) -> None:
        """Wait until the planned time is over, and the clients have done enough."""
        await self._sleep(self._began + self._plan.seconds - self._clock())
        has_served = 10 * self._answers() >= self._plan.answers_min  # overtime has no faults
        end = self._clock() + (OVERTIME_SECONDS_MAX if has_served else 0.0)
        while not self._has_enough() and self._clock() < end:
            await self._sleep(WATCH_SECONDS)
        self._ended = self._clock()

    def _measure_outages(self, operations: tuple[Operation, ...], happened: list[Happened]) -> None:
        report, whole = self.report, (self._began, self._ended)
        measured = longest(operations, whole, [[whole]] * self._plan.partitions)
        report.stalls_seconds = _rounded([ended - began for began, ended in self._stalls])
        good = self._good_times(without_stalls(self._faults.conditions, self._stalls))
        in_good_times = longest(operations, whole, good)
        report.outages_seconds = _rounded([each.seconds for each in measured])
        report.outages_in_good_times_seconds = _rounded([each.seconds for each in in_good_times])
        report.longest_outage = told(measured, happened)
        report.longest_in_good_times = told(in_good_times, happened)
        self._problems += [
            f"partition {each.partition} took no write for {each.seconds:.1f} s from "
            f"{each.began:.1f} s on, though enough servers were well"
            for each in in_good_times
            if each.seconds > OUTAGE_SECONDS_MAX
        ]

    def _worker(self, number: int) -> Worker:
        random = Random(f"client {self._plan.seed} {number}")
        peers, pace = self._cluster.peers, self._plan.pace
        name = f"c{number}"
        return Worker(self._reactor, name, peers, self._keys, self.history, random, pace)

    def _say(self, what: str) -> None:
        self._print(f"{self._clock():7.2f} s  {what}")

    def _look(self) -> None:
        """Check whether a node has ended, and whether this process itself was delayed."""
        self._cluster.look()
        now = self._clock()
        if now - self._looked > _STALL_SECONDS_MIN:
            self._stalls.append((self._looked, now))
        self._looked = now

    async def _recover(self) -> None:
        """End all faults, and wait until every partition accepts a write."""
        if self._network is not None:
            self._network.cut(())
        self._cluster.look()
        self._cluster.heal()
        began, first = self._clock(), len(self.history.recorder)
        while missing := self._without_write(first):
            if self._clock() - began > RECOVERY_SECONDS_MAX:
                listed = ", ".join(map(str, sorted(missing)))
                self._problems.append(
                    f"partitions {listed} took no write within {RECOVERY_SECONDS_MAX:g} s after "
                    "everything was healed"
                )
                return
            await self._sleep(WATCH_SECONDS)
        self.report.recovery_seconds = round(self._clock() - began, 2)

    def _without_write(self, first: int) -> set[int]:
        """Return the partitions without an acknowledged write since the operation *first*."""
        partitions = self._plan.partitions
        written = {
            partition_of(each.key, partitions)
            for each in self.history.recorder.operations()[first:]
            if each.kind is not Kind.GET and each.is_answered
        }
        return {*range(partitions)} - written

    async def _sleep(self, seconds: float) -> None:
        await deferLater(self._reactor, max(0.0, seconds), lambda: None)


def _rounded(seconds: list[float]) -> list[float]:
    return [round(each, 3) for each in seconds]


def run_to_end(reactor: Any, work: Callable[[], Any]) -> None:
    """Run the reactor until the coroutine *work* is done.

    The signal handlers only record a signal, and raise nothing. While the reactor starts, it would
    log an exception from a handler, and the signal would be lost. Blocking signals does not help:
    another thread could receive them, and the main thread would act on them.

    :raises KeyboardInterrupt: a signal has stopped the reactor.
    """
    ends: list[Any] = []
    interruptions: list[int] = []
    is_begun = False

    def stop() -> None:
        with suppress(ReactorNotRunning):  # the reactor is stopping already
            reactor.stop()

    def interrupt(number: int, _: object) -> None:
        interruptions.append(number)
        if is_begun:
            reactor.callFromThread(stop)

    def begin() -> None:
        nonlocal is_begun
        for number in _INTERRUPTIONS:
            signal.signal(number, interrupt)  # the reactor has set its own
        is_begun = True
        if interruptions:
            stop()
            return
        done = Deferred.fromCoroutine(work())
        done.addBoth(ends.append)
        done.addCallback(lambda _: stop())

    before = {number: signal.signal(number, interrupt) for number in _INTERRUPTIONS}
    reactor.callWhenRunning(begin)
    reactor.run()
    for number, handler in before.items():
        signal.signal(number, handler)
    if not ends or interruptions:
        raise KeyboardInterrupt
    if ends[0] is not None:
        ends[0].raiseException()
