"""One run: a whole cluster and its clients from start to end, from a single seed.

1. *Bootstrap*: the nodes form a cluster.
2. *Chaos*: the faults of the plan happen.
3. *Recovery*: each partition must work within `RECOVERY_SECONDS` after the last fault. All moves
   must end. If a minority is sent away, the moves end before that.
4. *Lasting faults*, in some runs: each call of a running client must succeed again, and in time.
5. *Last round*: the cache, if any, is filled again. All replicas must become equal, and each key is
   read once more.

A disk that has stayed full comes before 3: all partitions must work, and its member must leave. If
a double fault has cost a group the majority of its disks, salvage takes the place of 3 to 5.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, FirstError, gatherResults
from twisted.internet.task import deferLater
from twisted.logger import ILogObserver, globalLogPublisher
from twisted.python.failure import Failure as TwistedFailure
from zope.interface import provider

from kvtwist.client import Client
from kvtwist.core.cluster.groups import META
from kvtwist.core.state.answers import AnsweredEach
from kvtwist.errors import KvtwistError
from kvtwist.node.replication.driving.replica import Replica
from tests.linearizability.history import ABSENT, Kind, Operation
from tests.simulation.nodes import lasting
from tests.simulation.nodes.cache_writers import CacheWriters
from tests.simulation.nodes.clients import EXPIRING, PAIR, ClientProcess
from tests.simulation.nodes.faults import VISITOR_IP, Nemesis
from tests.simulation.nodes.history import GRACE_SECONDS, History
from tests.simulation.nodes.impatient import ImpatientWriter
from tests.simulation.nodes.invariants import Breakdown, Inspector
from tests.simulation.nodes.judging import judge
from tests.simulation.nodes.keys import keys_of, one_in_each
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.lock_users import LockUsers
from tests.simulation.nodes.plan import Plan, draw
from tests.simulation.nodes.salvaging import must_ask_for_salvage, salvaged
from tests.simulation.nodes.scanner import Scanner
from tests.simulation.nodes.serverless import Serverless
from tests.simulation.nodes.settling import strange_data, unequal, unsettled
from tests.simulation.nodes.slow_reads import slow_reads
from tests.simulation.nodes.status_check import StatusCheck
from tests.simulation.nodes.stock import StockProcess
from tests.simulation.nodes.supervised import SupervisedMachine, address_of
from tests.simulation.nodes.surroundings import lowered, outrun_snapshots
from tests.simulation.nodes.watcher import Watcher
from tests.simulation.nodes.watching import watched
from tests.simulation.nodes.world import World
from tests.simulation.planting import planted
from tests.simulation.results import LATE, Failure, Report, run_alone

BOOTSTRAP_SECONDS = 10.0
RECOVERY_SECONDS = 8.0
SETTLING_SECONDS = 30.0
"""In this time after the last fault all moves end."""
STEP_SECONDS = 0.05
VISITOR_SECONDS = 3.0
SILENCE_SECONDS = 2.0
AWAY_SECONDS = 2.0
SERVED_SECONDS = 1.5
"""For so long the calls are checked while faults last."""
RECOVERED_SECONDS = 10.0
"""The same after a late recovery."""
EXPIRY_SECONDS = 4.0
"""Enough for each key that expires, also after a time without a leader."""
REFILL_SECONDS = 30.0


class Simulation:
    """One run.

    :ivar recovery_seconds: the time from the last fault until all partitions worked.
    :ivar settling_seconds: the time until all moves had ended.
    :ivar backup: what salvage has written; empty if it was not needed.
    """

    nemesis_type = Nemesis
    backup = b""
    recovery_seconds = 0.0
    settling_seconds = 0.0

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.random = random = Random(f"run {plan.seed}")
        self.network = World(random, plan.links)
        self.clock, self.trace = self.network.clock, self.network.trace
        founders = [address_of(number, plan) for number in range(1, plan.nodes + 1)]
        self.machines = [
            SupervisedMachine(
                number,
                plan,
                self.network,
                founders,
                self._clock_rate(),
                self._gone,
            )
            for number in range(1, plan.nodes + plan.spares + 1)
        ]
        self.ledger = Ledger({each.name: each.disk for each in self.machines})
        self.inspector = Inspector(self.ledger, self.trace)
        self.inspector.recent_reads.clock_rate = lambda name: next(
            each._clock_rate for each in self.machines if each.name == name
        )
        self.history = History(self.clock, self.trace)
        self.history.acknowledged = self.inspector.acknowledged
        self.keys = keys_of(plan)
        self.counters = self.keys[plan.keys :]
        self.addresses = founders
        self.clients: list[ClientProcess | StockProcess] = [
            self._client(number) for number in range(plan.clients)
        ]
        for number in range(plan.stock_clients):
            name, ip = f"s{number}", f"10.0.2.{number + 1}"
            self.clients.append(
                StockProcess(
                    name,
                    ip,
                    plan,
                    self.network,
                    self.history,
                    self.keys[: plan.keys],
                    self.counters,
                    founders,
                )
            )
        self.nemesis = self.nemesis_type(
            plan,
            self.clock,
            random,
            self.trace,
            self.network,
            self.machines,
            self.clients,
            self.history,
            self.inspector,
            self.addresses,
        )
        self.scanner = Scanner(plan.seed, self.network, self.history, self.addresses)
        self.lock_users = LockUsers(plan.seed, self.network, self.history, self.addresses)
        self.watcher = Watcher(plan, self.network, self.history, self.addresses)
        self.serverless = Serverless(plan.seed, self.network, self.history, self.addresses)
        self.impatient = ImpatientWriter(plan.seed, self.network, self.history, self.addresses)
        self.cache = CacheWriters(
            plan, self.network, self.history, self.addresses, self.inspector.wrong
        )
        self.status = StatusCheck(self.network, self.machines, self.inspector)
        self._logged: list[str] = []

    def _clock_rate(self) -> float:
        return 1 + self.plan.clock_error * (2 * self.random.random() - 1)

    def _client(self, number: int) -> ClientProcess:
        plan = self.plan
        return ClientProcess(
            f"c{number}",
            f"10.0.1.{number + 1}",
            plan,
            self.network,
            self.history,
            self.keys[: plan.keys],
            self.counters,
            self.addresses,
            plan.timeouts_seconds[number % len(plan.timeouts_seconds)],
            self._clock_rate(),
        )

    def _gone(self, name: str) -> None:
        self.inspector.gone(name)

    # -- time -----------------------------------------------------------------------------------

    def _run_for(self, seconds: float) -> None:
        self._run_until(lambda: False, seconds)

    def _run_until(self, holds: Callable[[], bool], seconds: float) -> bool:
        """Run until a condition holds, but not longer than a limit. Returns whether it holds."""
        end = self.clock.now + seconds
        while self.clock.now < end:
            if holds():
                return True
            self.clock.run_until(min(end, self.clock.now + STEP_SECONDS))
            self._look()
        return holds()

    def _look(self) -> None:
        """Raise errors that could not be raised where they were found."""
        if self.inspector.violation is not None:
            raise self.inspector.violation
        if self._logged:
            raise Violation("nothing_unexpected_is_logged", self._logged[0])
        if self.history.bugs:
            raise Violation("clients_raise_what_they_say", self.history.bugs[0])
        if overdue := self.history.overdue():
            raise Violation("every_operation_ends", f"still waiting: {overdue[:3]}")
        self.status.look()

    # -- the run --------------------------------------------------------------------------------

    def run(self) -> Report:
        """Run everything.

        :raises Failure: when an invariant does not hold.
        """
        delays = planted(partial(slow_reads, self.plan, self.inspector, self.machines))
        try:
            with watched(self.inspector), lowered(self.plan), delays, self._listening():
                self._bootstrap()
                with planted(partial(outrun_snapshots, self.plan)):
                    self._chaos()
                late = ""
                if lost := self._lost_groups():
                    self._salvage(lost)
                else:
                    self._recovery()
                    if self.plan.lasting:
                        late = self._lasting_faults()
                    self._last_round()
                self._look()
                if late:  # only now, so that it hides no other failure
                    raise Violation(LATE, late)
        except Violation as violation:
            violation = self.inspector.violation or violation
            raise Failure(self.plan, violation.invariant, str(violation), self.trace) from violation
        except Exception as error:
            known = self.inspector.violation
            name = known.invariant if known else "no_exception"
            wrong = str(known) if known else f"no_exception: {type(error).__name__}: {error}"
            raise Failure(self.plan, name, wrong, self.trace) from error
        return Report(self.plan.seed, self.trace.digest(), self._counts())

    def _bootstrap(self) -> None:
        for machine in self.machines:
            self.clock.after(0.5 * self.random.random(), lambda _, one=machine: one.start())
        if not self._run_until(self._is_founded, BOOTSTRAP_SECONDS):
            raise Violation("founded_in_time", f"not within {BOOTSTRAP_SECONDS} s")

    def _is_founded(self) -> bool:
        return all(each.is_up and each.node.cluster.topology for each in self._members())

    def _members(self) -> list[SupervisedMachine]:
        """The machines that should run a member now."""
        return [each for each in self.machines if not each.is_spare]

    def _chaos(self) -> None:
        for client in self.clients:
            client.start()
        self._start_programs()
        self.nemesis.begin()
        self._run_for(self.plan.chaos_seconds)
        self.serverless.stop()
        self.impatient.stop()
        self.nemesis.stop()

    def _start_programs(self) -> None:
        self.scanner.start()
        self.watcher.start()
        if self.plan.locks:
            self.lock_users.start()
        if self.plan.seed % 3 == 1:
            self.serverless.start()
        if self.plan.seed % 3 == 2:
            self.impatient.start()
        if self.plan.cache_share_bytes:
            self.cache.start()

    def _lost_groups(self) -> set[int]:
        """The groups that only salvage can help, once it is decided which ones these are."""
        inspector = self.inspector

        def are_safe() -> bool:
            return all(inspector.can_spare(each, (), for_good=True) for each in inspector.at_risk)

        return set() if self._run_until(are_safe, RECOVERY_SECONDS) else inspector.beyond_repair()

    def _salvage(self, groups: set[int]) -> None:
        self._rest()
        must_ask_for_salvage(self.status.survey(), groups)
        assert self.inspector.topology is not None
        self.backup = salvaged(self.machines, self.ledger, self.inspector.topology)
        self._judge([])  # no last read tells the sums of the counters

    def _before_recovery(self) -> None:
        if (full := self.nemesis.still_full) is not None:
            self._new_visitor()
            self._have_done([Kind.PUT, Kind.GET], one_in_each(self.plan.partitions))
            self.visitor.close()
            self.nemesis.operator.retire(full)
        if full or not self.plan.heals:
            self._settle()
        if self.plan.falls_silent:
            self._rest()
            self._run_for(SILENCE_SECONDS)
        if not self.plan.heals:
            self.nemesis.send_away()

    def _recovery(self) -> None:
        """Each partition soon answers a write and a read."""
        self.host = self.network.boot(VISITOR_IP)
        self._before_recovery()
        self._new_visitor()
        began = self.clock.now
        self._have_done([Kind.PUT, Kind.GET], one_in_each(self.plan.partitions))
        self.recovery_seconds = self.clock.now - began
        if self.nemesis.is_minority_away:  # long enough for status to have to know it
            self._run_for(AWAY_SECONDS - self.recovery_seconds)
        self.nemesis.heal()

    def _lasting_faults(self) -> str:
        """While each partition has a healthy, connected majority, requests succeed.

        :return: the failures, if they have ended late.
        """
        self._rest()
        self._settle()
        peers = [str(each) for each in self.addresses]
        resident = lasting.Resident(
            self.network, self.history, peers, self.plan.partitions, self.random
        )
        if not self._run_until(lambda: resident.has_written_all, RECOVERY_SECONDS):
            raise Violation("every_partition_serves", str(resident.failures[-1:]))
        faults = self.nemesis.begin_lasting_faults()
        if late := self._failed_calls(resident, lasting.SERVED_AFTER_SECONDS, SERVED_SECONDS):
            resident.resume()
            if failed := self._failed_calls(resident, lasting.LATE_SECONDS_MAX, RECOVERED_SECONDS):
                raise Violation("healthy_majority_serves", failed)
        resident.close()
        faults.end()
        return late

    def _failed_calls(self, resident: lasting.Resident, grace: float, seconds: float) -> str:
        """Describe the failures of the calls that begin in the *seconds* after the *grace*."""
        due = self.clock.now + grace
        self._run_for(grace + seconds)
        resident.rest()
        if not self._run_until(lambda: not resident.open_count, RECOVERY_SECONDS):
            raise Violation("every_operation_ends", "a resident's call does not end")
        failed = [why for began, why in resident.failures if began >= due]
        return f"{len(failed)} calls failed: {failed[0]}" if failed else ""

    def _new_visitor(self) -> None:
        self.visitor = Client(
            self.host,
            [str(each) for each in self.addresses],
            timeout_seconds=VISITOR_SECONDS,
            insecure=True,
            random=self.random.random,
        )

    def _have_done(self, kinds: list[Kind], keys: list[bytes]) -> None:
        """A client sends requests of these *kinds*, one after the other, for all *keys* in
        parallel."""
        end = self.clock.now + RECOVERY_SECONDS

        async def do_all(key: bytes) -> None:
            for kind in kinds:
                await self._until_done(kind, key, end)

        doing = gatherResults([Deferred.fromCoroutine(do_all(key)) for key in keys], True)
        results: list[Any] = []
        doing.addBoth(results.append)
        if not self._run_until(lambda: bool(results), RECOVERY_SECONDS + 2 * VISITOR_SECONDS):
            raise Violation("every_operation_ends", "a visitor's request does not end")
        if isinstance(results[0], TwistedFailure):
            failure = results[0]
            if isinstance(failure.value, FirstError):
                failure = failure.value.subFailure
            failure.raiseException()

    async def _until_done(self, kind: Kind, key: bytes, end: float) -> None:
        history, problem = self.history, "not tried"
        while self.clock.now < end:
            deadline = self.clock.now + VISITOR_SECONDS + GRACE_SECONDS
            value = history.new_value(self.random, 20) if kind is Kind.PUT else None
            asked: dict[str, Any] = {} if value is None else {"value": value}
            ticket = history.begin("visitor", kind, key, deadline, **asked)
            try:
                if value is not None:
                    answer: dict[str, Any] = {"version": await self.visitor.put(key, value)}
                else:
                    answer = _seen(await self.visitor.get(key))
            except KvtwistError as error:
                history.failed(ticket, key, error)
                problem = str(error)
                await deferLater(self.host, 0.1, lambda: None)
            else:
                history.answered(ticket, kind, key, **answer)
                return
        raise Violation("every_partition_serves", f"{key!r} is not served again: {problem}")

    def _settle(self) -> None:
        """All moves end, and each replica is where the map wants it."""
        began = self.clock.now
        if not self._run_until(lambda: not any(self._unsettled()), SETTLING_SECONDS):
            raise Violation("every_move_ends", "\n".join(self._unsettled()))
        self.settling_seconds = max(self.settling_seconds, self.clock.now - began)

    def _unsettled(self) -> Iterator[str]:
        if self.nemesis.operator.is_busy:
            yield "somebody waits for a change of the members"
        yield from unsettled(self._members())
        for each in self._members():
            if self.ledger.identity_on_disk(each.name) in self.ledger.rolled_back:
                yield f"{each.name} has not noticed its rollback"

    def _last_round(self) -> None:
        """All requests end, all replicas become equal, and each key is read once more."""
        self._run_for(1.0)
        self._rest()
        if self.plan.cache_share_bytes:
            self._refill_cache()
        self._must_scan()
        self._run_for(EXPIRY_SECONDS)
        self.history.must_have_expired()
        self._have_done([Kind.GET], [*self.keys, *PAIR, EXPIRING])
        self._must_converge()
        if self.plan.cache_share_bytes:
            for name, replica in self._replicas():
                for each in replica.partitions if replica.group != META else ():
                    self.cache.check(name, each)
        self._judge(self.counters)

    def _refill_cache(self) -> None:
        self.cache.refill()
        if not self._run_until(self.cache.is_refilled, REFILL_SECONDS):
            raise Violation("cache_takes_writes", f"not refilled within {REFILL_SECONDS} s")
        self.cache.is_resting = True
        if not self._run_until(lambda: not self.cache.open_count, RECOVERY_SECONDS):
            raise Violation("every_operation_ends", "a call of a cache writer does not end")

    def _must_converge(self) -> None:
        self._settle()
        if not self._run_until(lambda: not any(unequal(self._members())), SETTLING_SECONDS):
            raise Violation("everybody_catches_up", ", ".join(unequal(self._members())))
        self._must_know_everything()
        for name, one in self._replicas():
            self.inspector.same_digest(name, one)
        if strange := list(strange_data(self._members())):
            raise Violation("disk_has_only_its_groups", ", ".join(strange))

    def _judge(self, counters: list[bytes]) -> None:
        history = self.history
        operations, stale_reads = history.operations(), history.stale_reads()
        judge(operations, stale_reads, history.changes, self.plan, counters)

    def _must_scan(self) -> None:
        """The program that scans finds everything, also after all changes."""
        self.scanner.is_resting, before = False, self.scanner.count
        if not self._run_until(lambda: self.scanner.count > before, RECOVERY_SECONDS):
            raise Violation("scans_end", "no scan has ended")
        self.scanner.is_resting = True

    def _must_know_everything(self) -> None:
        """The program that watches knows what a scan finds."""
        found: dict[bytes, bytes] = {}

        async def scan() -> None:
            async for item in self.visitor.scan():
                found[item.key] = item.value

        scanning = Deferred.fromCoroutine(scan())
        if not self._run_until(lambda: scanning.called, RECOVERY_SECONDS):
            raise Violation("scans_end", "the last scan has not ended")
        if isinstance(scanning.result, TwistedFailure):
            raise Violation("scans_end", f"the last scan has failed: {scanning.result.value!r}")
        if not self._run_until(lambda: self.watcher.known == found, RECOVERY_SECONDS):
            known = self.watcher.known
            different = sorted(dict(known.items() ^ found.items()))
            shown = [(key, known.get(key), found.get(key)) for key in different[:3]]
            raise Violation("watchers_miss_nothing", f"key, watched value, real value: {shown}")

    def _rest(self) -> None:
        """All clients pause, and the program that watches catches up."""
        self.scanner.is_resting = self.lock_users.is_resting = self.cache.is_resting = True
        self.watcher.may_pause = False
        for client in self.clients:
            client.rest()
        self._run_until(lambda: not self.history.open_count, 2 * max(self.plan.timeouts_seconds))

    def _replicas(self) -> Iterator[tuple[str, Replica]]:
        for machine in self.machines:
            for replica in self.inspector.present(machine.name):
                yield machine.name, replica

    # -- around it ------------------------------------------------------------------------------

    @contextmanager
    def _listening(self) -> Iterator[None]:
        """Read the log. A logged failure is a bug, even if the code has caught it."""

        @provider(ILogObserver)
        def hear(event: Any) -> None:
            if "log_failure" in event and not event["log_failure"].check(Breakdown):
                failure = event["log_failure"]
                self._logged.append(f"{event.get('log_format')}: {failure.getTraceback()}")

        globalLogPublisher.addObserver(hear)
        try:
            yield
        finally:
            globalLogPublisher.removeObserver(hear)

    def _counts(self) -> Counter[str]:
        counts: Counter[str] = Counter()
        counts["runs"] = 1
        counts["scans"] = self.scanner.count
        counts["locks"] = self.lock_users.count
        for name, count in self.watcher.counts.items():
            counts[f"watch: {name}"] = count
        for name, count in self.cache.counts.items():
            counts[f"cache: {name}"] = count
        counts["events"] = self.clock.done
        counts["virtual seconds"] = round(self.clock.now)
        counts["recovery: ms"] = round(1000 * self.recovery_seconds)
        if self.backup:
            counts["runs that end with salvage"] = 1
        else:
            counts[f"recovery: within {2 ** math.ceil(math.log2(self.recovery_seconds))} s"] = 1
        counts.update(self.status.counts)
        counts["runs with a minority away at the end"] = self.nemesis.is_minority_away
        counts["runs with nodes that lack groups"] = self.plan.nodes > self.plan.replicas
        counts["settling: ms"] = round(1000 * self.settling_seconds)
        counts.update(self.inspector.counts)
        counts.update(self.inspector.members.counts)
        counts["snapshots installed"] = self.trace.counts["installed"]
        for name, count in self.nemesis.counts.items():
            counts[f"fault: {name}"] = count
        for name, count in self.history.ends.items():
            counts[f"operation: {name}"] = count
        stale = self.history.stale_reads()
        counts["stale reads answered"] = sum(each.is_answered for each in stale)
        for name, count in self.network.counts.items():
            counts[f"network: {name}"] = count
        for machine in self.machines:
            counts["starts of nodes"] += machine.start_count
            for name, count in machine.disk.counts.items():
                counts[f"disk: {name}"] += count
        counts["entries"] = sum(len(each.committed) for each in self.ledger.history.values())
        answers = (one for each in self.ledger.history.values() for one in each.answers.values())
        counts["entries of many writes"] = sum(isinstance(each, AnsweredEach) for each in answers)
        counts["leaders"] = sum(len(each.leaders) for each in self.ledger.history.values())
        return counts

    @property
    def operations(self) -> tuple[Operation, ...]:
        """The requests of all clients, with their answers."""
        return self.history.operations()


def _seen(record: Any) -> dict[str, Any]:
    if record is None:
        return {"version": ABSENT, "value": None}
    return {"version": record.version, "value": bytes(record.value)}


def run(seed: int) -> Report:
    """Run *seed*.

    :raises Failure: when an invariant does not hold.
    """
    return run_alone(lambda: Simulation(draw(seed)))
