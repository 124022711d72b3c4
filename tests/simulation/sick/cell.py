"""Runs one cell of the matrix: a cluster, its clients, and a sickness."""

from contextlib import ExitStack
from functools import cached_property
from random import Random
from typing import NamedTuple

from twisted.internet.defer import ensureDeferred

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.client import Client, Put
from kvtwist.client.recipes import locks
from kvtwist.core.cluster.groups import META
from kvtwist.core.status.status import status_object
from kvtwist.errors import KvtwistError
from kvtwist.testing.garbage import uncollected
from tests.cluster import ip_of
from tests.durable import DurableCluster, replicas_of
from tests.simulation.cores import cores
from tests.simulation.planting import instead, planted
from tests.simulation.sick.network import Network
from tests.simulation.sick.sicknesses import ROWS

PARTITIONS = 8
TIMEOUT_SECONDS = 3.0
CLIENTS, LOCKS = 4, 6
KEYS = [b"key-%d" % number for number in range(800)]
SAMPLE_SECONDS = 0.1
STATUS_SECONDS = 2.5
LOOKS_MAX = 40
"""A long run asks for the status less often."""
STEADY_SECONDS, BURST_SECONDS, BURST_EVERY_SECONDS = 70.0, 25.0, 340.0
"""After `STEADY_SECONDS`, calls come only in bursts. Nodes forget some measurements in between."""


class Plan(NamedTuple):
    """:ivar place: of the sick node, "leader" or "follower".
    :ivar seconds: of the sickness; 0 for those of its row.
    :ivar severity: from 0 to 1; ``None`` lets the seed draw it.
    """

    row: str
    place: str = "leader"
    groups: str = "one"
    seed: int = 0
    seconds: float = 0.0
    severity: float | None = None

    def __str__(self):
        return f"{self.row}/{self.place}/{self.groups}"


class Result(NamedTuple):
    """All times are seconds since the onset.

    :ivar failures: when each failed call began.
    :ivar lost_locks: when each was lost.
    :ivar moves: when the leader of a group changed, by group.
    :ivar statuses: when status was asked, its level, and all its text.
    """

    sick: str
    severity: float
    calls: int
    failures: list[float]
    lost_locks: list[float]
    moves: dict[int, list[float]]
    statuses: list[tuple[float, str, str]]


class Cell:
    """The sicknesses use its public attributes.

    :ivar sick: the number of the sick node.
    :ivar others: those of the two other nodes.
    :ivar client: for preparations, with a long timeout.
    :ivar bulk_clients: three for a further load, made at their first use.
    :ivar bugs: failures that nobody expects. The first one is raised at the end.
    """

    def __init__(self, plan):
        self.plan, self.row = plan, ROWS[plan.row]
        self.random = Random(f"{plan} {plan.seed}")
        drawn = self.random.random()
        self._severity = drawn if plan.severity is None else plan.severity
        self.cluster = DurableCluster(3, PARTITIONS)
        self.network = self.cluster.network = Network(plan.seed)
        self.clock = self.network.clock
        self.client_ips, self.cores, self.bugs = [], {}, []
        self._failures, self._lost_locks, self._statuses = [], [], []
        self._leaders, self._moves = {}, {}
        self._onset = self._calls = 0

    def run(self):
        with uncollected(), planted(self._seed_ids), ExitStack() as stack:
            stack.callback(self.network.close)
            if self.row.has_cores:
                hosts = [self.host(each) for each in self.cluster.disks]
                self.cores = dict(enumerate(stack.enter_context(cores(hosts, 0)), 1))
            return self._run()

    def _seed_ids(self, patch):
        bits = self.random.getrandbits
        patch.replace(locks, "unique_name", instead(lambda: b"host 1 %016x" % bits(64)))

    def _run(self):
        self._bootstrap()
        clients, self._asker = [self.connect() for _ in range(CLIENTS)], self.connect()
        steps = self.row.steps(self)
        next(steps)
        holder, seconds = self.connect(), self.plan.seconds or self.row.seconds
        lost = {"on_lost": lambda: self._lost_locks.append(self.clock.now - self._onset)}
        self._held = [self.wait(holder.lock(f"lock-{n}", **lost).take()) for n in range(LOCKS)]
        healthy_seconds = self.random.uniform(2, 5)
        self._onset = self.clock.now + healthy_seconds
        self._end = self._onset + seconds
        self._call(clients)
        self.network.run(healthy_seconds)
        self._note_leaders()
        self.clock.after(STATUS_SECONDS, self._ask_status, max(STATUS_SECONDS, seconds / LOOKS_MAX))
        for pause_seconds in steps:
            self.network.run(max(0, min(pause_seconds, self._end - self.clock.now)))
            if self.clock.now >= self._end:
                break
        self.network.run(max(0, self._end - self.clock.now) + TIMEOUT_SECONDS + 0.5)
        assert not self.cluster.fatal_errors, self.cluster.fatal_errors
        for failure in self.bugs:
            failure.raiseException()
        results = self._failures, self._lost_locks, self._moves, self._statuses
        return Result(f"node-{self.sick}", self._severity, self._calls, *results)

    def _bootstrap(self):
        for number, disk in self.cluster.disks.items():
            disk.capacity_bytes = self.row.capacity_bytes
            self.start(number)
        self.network.run(6)
        self.client = self.connect(60)
        self.wait(self.client.put_many(dict.fromkeys(KEYS, bytes(self.row.value_bytes))))
        leaders = [*self._current_leaders().values()]
        self.sick = max(self.cluster.disks, key=leaders.count)
        self.others = self.random.sample(sorted({*self.cluster.disks} - {self.sick}), 2)
        if self.plan.place == "follower":
            self.wait(self.client.change_map("set", "leaders", f"node:node-{self.others[0]}"))
        self.network.run(4)

    # -- for the sicknesses -----------------------------------------------------------------------

    @cached_property
    def bulk_clients(self):
        return [self._make_client(30) for _ in range(3)]

    def between(self, mildest, worst):
        """Return a value on a logarithmic scale, by the severity."""
        return mildest * (worst / mildest) ** self._severity

    def host(self, number):
        return self.network.host(ip_of(number))

    def start(self, number):
        self.cluster.start_node(number, groups=self.plan.groups)

    def wait(self, deferred):
        return self.network.result_of(deferred, 120)

    def _make_client(self, timeout_seconds):
        self.client_ips.append(ip := f"10.1.0.{len(self.client_ips) + 1}")
        peers, random = map(str, self.cluster.addresses), self.random.random
        options = {"timeout_seconds": timeout_seconds, "random": random}
        return Client(self.network.host(ip), peers, insecure=True, **options)

    def connect(self, timeout_seconds=TIMEOUT_SECONDS):
        client = self._make_client(timeout_seconds)
        self.wait(client.put_many(dict.fromkeys(KEYS[:40], bytes(self.row.value_bytes))))
        return client

    # -- the load, and what it shows --------------------------------------------------------------

    def _call(self, clients):
        """Calls begin at random times, whatever happens to the earlier ones."""
        if self.clock.now >= self._end:
            return
        self.clock.after(self.random.expovariate(self.row.calls_per_second), self._call, clients)
        seconds = self.clock.now - self._onset
        if seconds > STEADY_SECONDS and seconds % BURST_EVERY_SECONDS > BURST_SECONDS:
            return
        client, keys = self.random.choice(clients), self.random.sample(KEYS, 2)
        value, kind = bytes(self.row.value_bytes), self.random.random()
        if kind < 0.5:
            call = client.get(keys[0])
        elif kind < 0.9:
            call = client.put(keys[0], value)
        else:
            call = client.transaction(*(Put(key, value) for key in keys))
        self._calls += 1
        call.addErrback(self._failed, seconds).addErrback(self.bugs.append)

    def _failed(self, failure, began_seconds):
        failure.trap(KvtwistError)
        self._failures.append(began_seconds)

    def _current_leaders(self):
        """Return the leader in the highest term of each group."""
        found = sorted(
            (replica.raft.term, group, number)
            for number, node in self.cluster.nodes.items()
            for group, replica in replicas_of(node).all().items()
            if replica.leads and group != META
        )
        return {group: number for _, group, number in found}

    def _note_leaders(self, _=None):
        self.clock.after(SAMPLE_SECONDS, self._note_leaders)
        for group, number in self._current_leaders().items():
            if self._leaders.setdefault(group, number) != number:
                self._leaders[group] = number
                self._moves.setdefault(group, []).append(self.clock.now - self._onset)

    def _ask_status(self, interval_seconds):
        if self.clock.now < self._end:
            self.clock.after(interval_seconds, self._ask_status, interval_seconds)
            asking = ensureDeferred(self._note_status(self.clock.now - self._onset))
            asking.addErrback(self.bugs.append)

    async def _note_status(self, seconds):
        survey = survey_of(self._asker)
        try:
            await survey.ask_everything(self.cluster.addresses)
        except KvtwistError as error:
            self._statuses.append((seconds, "bad", str(error)))
            return
        status = status_object(survey)
        level, *texts = status["summary"].values()
        texts += (each for each in status.get("notes", ()) if not each.startswith("INSECURE"))
        texts += (f"{each['member']} {each['why']}" for each in status.get("short", ()))
        texts += (each["why"] for each in status.get("unavailable", ()))
        self._statuses.append((seconds, level, " | ".join(texts)))
