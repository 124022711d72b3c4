"""One run in virtual time. Each program has a machine and a clock of its own."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, DeferredList
from twisted.internet.task import deferLater
from twisted.logger import LogLevel, eventAsText, globalLogPublisher

from kvtwist.client import Client
from kvtwist.client.kv.view import View
from kvtwist.client.log import Log
from kvtwist.client.queues import enqueue
from kvtwist.client.queues.model import policy
from kvtwist.client.queues.working import taking
from kvtwist.client.recipes import locks, semaphores
from kvtwist.core.address import Address
from kvtwist.service import NodeConfig
from kvtwist.testing.connections import REPEAT_SECONDS
from kvtwist.testing.disk import DiskQuality
from kvtwist.testing.machine import Machine
from kvtwist.testing.network import Host, Network, NetworkQuality
from tests.expiries import draw_pages
from tests.simulation.planting import Patch, instead, planted
from tests.simulation.recipes.claims import note_claims
from tests.simulation.recipes.clocks import promised_delays, step_clocks
from tests.simulation.recipes.deploys import observe_deploys
from tests.simulation.recipes.invariants import violations
from tests.simulation.recipes.jobs import STOP_SECONDS, Task, is_expected
from tests.simulation.recipes.notes import Notes
from tests.simulation.recipes.plan import EPOCH_SECONDS, NODES, PARTITIONS, PROGRAMS, Plan
from tests.simulation.recipes.program import Program
from tests.simulation.recipes.scenario import Mend, Scenario
from tests.simulation.recipes.schedules import observe_schedules
from tests.simulation.results import Failure, Report

ADDRESSES = tuple(Address(f"127.0.0.{number + 1}", 8001) for number in range(NODES))
DEAD_LETTERS = ("dead letter: the claim has expired", "is interrupted, and becomes a dead letter")
RUN_SECONDS_MAX = 1200.0
TICK_SECONDS = 0.25


class SimulatedProgram(Program):
    cancellations = (CancelledError,)

    def __init__(self, world: Simulation, number: int, name: str) -> None:
        self.clock_rate = world.clock_rate()
        self.host = world.network.boot(f"127.0.1.{number + 1}", self.clock_rate)
        self.now, self.note, self.phase = world.now, world.note, lambda: world.phase
        self.sleep = partial(deferLater, self.host)
        kv = world.client(self.host, timeout_seconds=world.plan.timeout_seconds)
        super().__init__(kv, world.plan, number, name)
        self.is_poisoned = self._is_stopping = False
        self._running: dict[Deferred[None], None] = {}
        self._tasks = [Deferred.fromCoroutine(self._repeat(each)) for each in self.tasks()]

    def poison(self) -> None:
        self.is_poisoned = True
        self.host.callLater(0, self._exit)

    def stop(self) -> None:
        """Cancel all tasks, and exit when they have ended."""
        self._is_stopping = True
        for each in [*self._running]:
            each.cancel()
        DeferredList(self._tasks).addCallback(lambda _: self.host.callLater(0, self._exit))

    def work(self, queue: Any, handle: Any, **options: Any) -> Deferred[None]:
        def cancel() -> None:
            seconds = options["grace_seconds"] + STOP_SECONDS
            timers.append(self.must_end_within(seconds, "a stop of work"))
            Deferred.cancel(working)

        def ended(result: Any) -> Any:
            for each in timers:
                each()
            return result

        working, timers = queue.work(handle, **options), []
        working.cancel = cancel
        return working.addBoth(ended)

    def must_end_within(self, seconds: float, what: str) -> Callable[[], object]:
        """It counts ticks, so that a freeze of the program does not count."""

        def tick(left_seconds: float) -> None:
            if not ended and left_seconds < -TICK_SECONDS:
                self.note("overdue", self.name, what, seconds)
            elif not ended:
                self.host.callLater(TICK_SECONDS, tick, left_seconds - TICK_SECONDS)

        ended: list[bool] = []
        tick(seconds)
        return partial(ended.append, True)

    def _exit(self) -> None:
        self.note_beliefs()
        self.note("exit", self.name)
        self.host.die("killed")

    async def _repeat(self, task: Task) -> None:
        while not self._is_stopping:
            await self.attempt(partial(self._run, task))

    async def _run(self, task: Task) -> None:
        if not self._is_stopping:
            running = Deferred.fromCoroutine(task())
            self._running[running] = None
            try:
                await self.endangered(running, self.host.callLater)
            finally:
                del self._running[running]


class Simulation(Scenario):
    faults = ("kill", "freeze", "cut")

    def __init__(self, plan: Plan) -> None:
        super().__init__(plan)
        quality = NetworkQuality(plan.delay_seconds, late=0.01, late_seconds=0.05)
        self.network = Network(Random(f"network {plan.seed}"), quality)
        self.trace, self.notes, self.phase = self.network.trace, Notes(), "faults"
        self.network.overhear = lambda *_: None  # the trace is for the notes
        self.machines = [self._machine(number) for number in range(NODES)]
        self.random.choice(self.machines).wall_error_seconds = plan.node_error_seconds
        self._host = self.network.boot("127.0.2.1")
        self.sleep = partial(deferLater, self._host)
        self._programs: dict[str, SimulatedProgram] = {}
        self._by_host: dict[Host, SimulatedProgram] = {}
        self._cuts: list[set[tuple[str, str]]] = []

    def run(self) -> Report:
        """:raises Failure: when an invariant does not hold."""
        outcome: list[Any] = []
        globalLogPublisher.addObserver(self._hear)
        try:
            with planted(self._plant):
                Deferred.fromCoroutine(self._run()).addBoth(outcome.append)
                self.network.clock.run_until_filled(outcome, RUN_SECONDS_MAX)
            gc.collect(0)  # an unhandled error is logged when its Deferred is collected
        except Exception as error:
            raise Failure(self.plan, "no_error", f"no_error: {error!r}", self.trace) from error
        finally:
            globalLogPublisher.removeObserver(self._hear)
        if outcome != [None]:
            self.note("error", "the run", outcome[0].getTraceback() if outcome else "it hangs")
        self.notes["delay"] = promised_delays(self.notes, self.plan)
        for name, wrong in violations(self.notes, self.plan).items():
            raise Failure(self.plan, name, f"{name}: {wrong}", self.trace)
        return Report(self.plan.seed, self.trace.digest(), self.notes.counts() + Counter(runs=1))

    def now(self) -> float:
        return self.network.clock.now

    def wall_seconds(self) -> float:
        return EPOCH_SECONDS + self.now()

    def programs(self) -> list[SimulatedProgram]:
        return [self._programs[name] for name in self.names.values()]

    def is_poisoned(self, name: str) -> bool:
        return self._programs[name].is_poisoned

    def note(self, kind: str, name: str, *details: object) -> None:
        self.notes[kind].append((self.now(), name, *details))
        self.trace.add(kind, name, details)

    def enter(self, phase: str) -> None:
        self.phase = phase

    def clock_rate(self) -> float:
        return 1 + self.plan.drift * self.random.choice((-1, 0, 1))

    def client(self, host: Host, **options: Any) -> Client:
        random = Random(self.random.random()).random
        return Client(host, [*map(str, ADDRESSES)], random=random, **options)

    def kill(self, kind: str, number: int) -> Mend:
        how = self.random.choice(("killed", "reset", "power"))
        if kind == "node":
            self.machines[number].crash(how)
            return self.machines[number].start
        self._victim(kind, number).die(how)
        del self.names[number]
        return partial(self._start, number)

    def stop(self, kind: str, number: int) -> Mend:
        """A program that has not ended by the end of the fault is killed."""
        program = self._programs[self.names.pop(number)]
        program.host.run(program.stop)

        def restart() -> None:
            program.note_beliefs()
            program.host.die("killed")
            self._start(number)

        return restart

    def freeze(self, kind: str, number: int) -> Mend:
        host = self._victim(kind, number)
        host.freeze()
        return host.thaw

    def cut(self, kind: str, number: int) -> Mend:
        """From all nodes, in one direction or both."""
        ip = self._victim(kind, number).ip
        out = {(ip, each.host) for each in ADDRESSES if each.host != ip}
        back = {(there, here) for here, there in out}
        links = self.random.choice((out, back, out | back))

        def change(how: Any) -> None:
            how(links)
            self.network.cuts = frozenset().union(*self._cuts)

        change(self._cuts.append)
        return partial(change, self._cuts.remove)

    async def until_mended(self) -> None:
        """A cut lasts until TCP sends again."""
        await self.sleep(4 * REPEAT_SECONDS)

    async def _run(self) -> None:
        for machine in self.machines:
            machine.start()
        kv = self.client(self._host)
        await self.prepare(kv)
        for number in range(PROGRAMS):
            self._start(number)
        if self.plan.clock_steps:
            Deferred.fromCoroutine(step_clocks(self))
        await self.play(kv)
        if "schedules" in self.plan.recipes:
            await observe_schedules(self, kv)
        if "deploys" in self.plan.recipes:
            await observe_deploys(self, kv)

    def _start(self, number: int) -> None:
        name = self.names[number] = f"p{number}-{len(self._programs)}"
        program = self._programs[name] = SimulatedProgram(self, number, name)
        self._by_host[program.host] = program

    def _victim(self, kind: str, number: int) -> Host:
        if kind == "node":
            return self.machines[number].host
        program = self._programs[self.names[number]]
        program.note_beliefs()
        return program.host

    def _machine(self, number: int) -> Machine:
        config = NodeConfig(
            name=f"node-{number}",
            listen=ADDRESSES[number],
            founders=ADDRESSES,
            partitions=PARTITIONS,
            groups="each",
        )
        random = Random(self.random.random())
        return Machine(config, self.network, random, DiskQuality(), self.clock_rate())

    def _hear(self, event: Any) -> None:
        if "log_failure" in event or event["log_level"] >= LogLevel.error:
            text = eventAsText(event, includeTimestamp=False)
            # Faults can use up the attempts of a job. `only_own_faults_dead_letter` judges that.
            if "log_failure" in event or not any(each in text for each in DEAD_LETTERS):
                self.note("error", "the log", text)

    def _plant(self, patch: Patch) -> None:
        """Seeded names, a wall clock for each program, notes of its claims, and a quiet log."""

        def wall_seconds(context: View) -> float:
            program = self._by_host.get(context.reactor)
            return self.wall_seconds() + (program.wall_error_seconds if program else 0)

        write = Log.report

        def report(log: Log, subject: str, news: str, error: BaseException | None = None) -> None:
            if error is not None and not is_expected(f"{subject} {news}", error):
                write(log, subject, news, error)

        draw_pages(patch, self.plan.seed)
        numbers = count()
        for module in (locks, semaphores, taking):
            patch.replace(module, "unique_name", instead(lambda: b"name %016x" % next(numbers)))
        patch.replace(policy, "TAKE_PAUSES_SECONDS", instead((0.0, 0.2)))  # of interruptions
        patch.replace(enqueue, "randbits", instead(lambda _: next(numbers)))
        patch.replace(View, "wall_seconds", instead(wall_seconds))
        patch.replace(Log, "report", instead(report))
        note_claims(patch, lambda context: self._by_host.get(context.reactor))
