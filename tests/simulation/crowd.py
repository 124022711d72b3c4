"""Lets a crowd of clients overload three simulated nodes whose work takes time.

    python -m tests.simulation.crowd [--seed N] [--clients N] [--times X] [--call put]

Three clients first measure the capacity. The crowd then offers a multiple of it, while a bystander
holds locks, a lease and a claim. Finally the load falls, and service must return.
With --disk, nothing is cached, and the disks read only so many records a second.
With --loaders, batch jobs overload the nodes, and the crowd's calls must succeed beside them:

    python -m tests.simulation.crowd --loaders 4 --clients 12 --times 0.03 --timeouts 3 5

The exit code is 1 if a check fails.
"""

import argparse
import math
import signal
import sys
from collections import Counter
from contextlib import suppress
from itertools import count, cycle, islice
from random import Random
from typing import NamedTuple

from twisted.internet.defer import ensureDeferred, gatherResults

from kvtwist.client import Client, Put
from kvtwist.client.queues import enqueue
from kvtwist.client.recipes import locks
from kvtwist.errors import ManyFailed, NotDone, OutcomeUnknown
from kvtwist.testing.garbage import uncollected
from tests.cluster import ip_of
from tests.durable import DurableCluster, replicas_of
from tests.simulation.campaign import be_silent, in_parallel
from tests.simulation.cores import cores
from tests.simulation.planting import instead, planted

TIMEOUT_SECONDS = 5.0
KEYS = [b"key-%d" % number for number in range(200)]
VALUE = b"v" * 100
CALLS = {
    "put": lambda client, keys: client.put(keys[0], VALUE),
    "large_put": lambda client, keys: client.put(keys[0], 100 * VALUE),
    "get": lambda client, keys: client.get(keys[0]),
    "transaction": lambda client, keys: client.transaction(*(Put(key, VALUE) for key in keys)),
    "get_many": lambda client, keys: client.get_many(keys),
    "put_many": lambda client, keys: client.put_many(dict.fromkeys(keys, VALUE)),
    "enqueue": lambda client, keys: client.queue(keys[0][-1:]).put(VALUE),
    "get_or_put": lambda client, keys: CALLS["get" if keys[0] < keys[1] else "put"](client, keys),
    "add": lambda client, keys: client.add(keys[0], VALUE),
    "scan": lambda client, keys: ensureDeferred(scan_some(client, keys[0])),
    "job": lambda client, keys: ensureDeferred(put_and_finish(client.queue(keys[0][-1:]))),
}
DRAWN = ("put", "get", "transaction", "enqueue", "job")
"""The other calls keep only about half their rate, so the check of goodput depends on the seed."""
DRAWN_COLD = ("get", "add", "scan")
DISK_RATE = 300.0
DISK_USE_MIN = 0.8
FEW_CLIENTS, CALLERS = 3, 64
LAYOUTS = ("each", "one")
LOCKS = 8
NORMAL_PART = 0.1
"""The load after the overload, as a part of the capacity."""
LOADED_PART_MIN = 0.4
"""The keys that loaders write in a second, as a part of the capacity."""
SMALL_FAILED_PART_MAX = 0.02
"""Of the crowd's calls beside loaders. Few seeds have any failure."""


async def put_and_finish(queue):
    await queue.put(VALUE)
    async with queue.take():
        pass


async def scan_some(client, key):
    """Eleven keys."""
    return [each async for each in client.scan(key[:5])]


class Plan(NamedTuple):
    """:ivar slowness: of the nodes. Slow nodes need less load, and so less time to simulate.
    :ivar disk: the records that each disk reads in a second; 0 if all is in memory.
    :ivar fault: hits a leader in the middle of the overload.
    :ivar timeouts: in seconds. The clients of the crowd get them in turn.
    :ivar loaders: further clients, each of which repeats a `put_many` during the overload.
    :ivar sizes: each `put_many` of a loader has one of these numbers of keys.
    """

    seed: int = 0
    clients: int = 100
    times: float = 2.0
    call: str = "put"
    groups: str = "each"
    partitions: int = 16
    seconds: float = 12.0
    slowness: float = 10.0
    fault: str = ""
    disk: float = 0.0
    timeouts: tuple[float, ...] = (TIMEOUT_SECONDS,)
    loaders: int = 0
    sizes: tuple[int, ...] = (300,)


BATCH = Plan(clients=12, times=0.03, call="get_or_put", seconds=6.0, timeouts=(3.0,), loaders=4)
"""A site with the timeout of the guides. On slow nodes, 300 keys stand for a few thousand."""


def draw(seed):
    """Three random plans for each layout: alike clients, slow disks, and a mix with loaders."""
    choice = Random(f"plans {seed}").choice
    plans = [
        Plan(seed, times=choice((2.0, 5.0)), call=choice(DRAWN), groups=each) for each in LAYOUTS
    ]
    cold = Plan(seed, slowness=1.0, disk=DISK_RATE)
    plans += [
        cold._replace(times=choice((1.3, 5.0)), call=choice(DRAWN_COLD), groups=each)
        for each in LAYOUTS
    ]
    mixed = BATCH._replace(seed=seed, timeouts=(3.0, 5.0, 10.0), sizes=(30, 100, 300, 300))
    return plans + [mixed._replace(loaders=choice((4, 8)), groups=each) for each in LAYOUTS]


class Result(NamedTuple):
    """Rates are successful calls a second.

    :ivar goodput: in the second half of the overload.
    :ivar unknown_part: of the calls that began in the overload.
    :ivar late_failures: of calls that began a timeout or more after the overload.
    :ivar disk_use: the records that the busiest disk has read in the second half, by its rate.
    :ivar failed_part: of the crowd's calls that began in the overload.
    :ivar loaded_per_second: the keys of the loaders' successful calls.
    :ivar loads_min: the successful calls of the loader that has the fewest.
    """

    capacity: float
    goodput: float
    unknown_part: float
    late_failures: int
    lost_locks: int
    elections: int
    longest_iteration_seconds: float
    disk_use: float = 0.0
    failed_part: float = 0.0
    loaded_per_second: float = 0.0
    loads_min: int = 0

    def failed_checks(self, plan):
        capacity = self.capacity * (2 / 3 if plan.fault else 1)
        checks = {
            "goodput": self.goodput >= min(1, plan.times) * capacity / 2 > 0,
            "known outcomes": self.unknown_part < (0.05 if plan.fault else 0.01),
            "service returns": not self.late_failures,
            "locks are kept": not self.lost_locks,
            "leaders stay": plan.fault or not self.elections or plan.disk,
            "disk is used": not plan.disk or self.disk_use >= min(1, plan.times) * DISK_USE_MIN,
        }
        if plan.loaders:
            checks["small calls are served"] = self.failed_part <= SMALL_FAILED_PART_MAX
            checks["the batch goes on"] = self.loaded_per_second >= capacity * LOADED_PART_MIN
            checks["no loader starves"] = self.loads_min > 0
        return [name for name, holds in checks.items() if not holds]


class Crowd:
    def __init__(self, plan):
        self._plan = plan
        self._random = Random(f"crowd {plan.seed}")
        self._cluster = DurableCluster(3, plan.partitions)
        self._network = self._cluster.network
        self._clock = self._network.clock
        self._ips = (f"10.1.{number // 250}.{number % 250 + 1}" for number in count())
        self._successes = 0
        self._new_keys = (b"loaded-%d" % number for number in count())
        self._is_loading = True
        self._keys = KEYS[10:100] if plan.call in ("add", "scan") else KEYS
        self._key_count = 16 if plan.call.endswith("_many") else 2

    def run(self):
        with uncollected(), planted(self._seed_ids):
            try:
                return self._run()
            finally:
                self._network.close()

    def _seed_ids(self, patch):
        bits = self._random.getrandbits
        patch.replace(enqueue, "randbits", instead(bits))
        patch.replace(locks, "unique_name", instead(lambda: b"host 1 %016x" % bits(64)))

    def _run(self):
        plan, network = self._plan, self._network
        with cores([network.host(ip_of(each)) for each in self._cluster.disks], 0) as running:
            for number in self._cluster.disks:
                self._cluster.start_node(number, groups=plan.groups)
            network.run(5.0)
            few = [self._connect() for _ in range(FEW_CLIENTS)]
            self._set_slowness(running, plan.slowness)
            capacity = self._capacity(few)
            self._set_slowness(running, 0)
            crowd = [self._connect(each) for each in islice(cycle(plan.timeouts), plan.clients)]
            bystander, loaders = self._connect(), [self._connect() for _ in range(plan.loaders)]
            losses, terms = self._hold(bystander), self._terms()
            self._set_slowness(running, plan.slowness)
            during, after, half = Counter(), Counter(), plan.seconds / 2
            loading = gatherResults([ensureDeferred(self._load(each)) for each in loaders])
            began = self._clock.now
            self._offer(crowd, plan.times * capacity, half, during)
            if plan.fault:
                self._fail_a_leader(bystander)
                self._offer(crowd, plan.times * capacity, half, during)
            disks = self._cluster.disks.values()
            before = [each.records_read for each in disks]
            goodput = self._offer(crowd, plan.times * capacity, half, during)
            records = max(disk.records_read - n for disk, n in zip(disks, before, strict=True))
            self._is_loading = False
            loads = network.result_of(loading)
            loaded_per_second = sum(map(sum, loads)) / (self._clock.now - began)
            self._offer(crowd, NORMAL_PART * capacity, TIMEOUT_SECONDS, Counter())
            self._offer(crowd, NORMAL_PART * capacity, half / 2, after)
            network.run(max(TIMEOUT_SECONDS, *plan.timeouts) + 0.2)
            return Result(
                capacity,
                goodput,
                during[OutcomeUnknown] / max(1, during["begun"]),
                after["begun"] - after["done"],
                len(losses),
                self._terms() - terms,
                max(each.longest_seconds for each in running),
                records / half / plan.disk if plan.disk else 0.0,
                1 - during["done"] / max(1, during["begun"]),
                loaded_per_second,
                min(map(len, loads), default=0),
            )

    async def _load(self, client):
        """Write new keys until the overload ends. Return the sizes of the successful calls."""
        sizes = []
        while self._is_loading:
            keys = [*islice(self._new_keys, self._random.choice(self._plan.sizes))]
            with suppress(NotDone, OutcomeUnknown, ManyFailed):
                await client.put_many(dict.fromkeys(keys, VALUE))
                sizes.append(len(keys))
        return sizes

    def _hold(self, client):
        """Take locks, a lease and a claim. The returned list gets an item for each loss."""
        losses, result = [], self._network.result_of
        options = {"on_lost": lambda: losses.append(self._clock.now)}
        result(client.queue("held").put(VALUE))
        wanted = [client.lock(f"lock-{at}", **options) for at in range(LOCKS)]
        wanted += [client.queue("held").take(**options), client.lease(**options)]
        self._held = [result(each.take()) for each in wanted]
        result(client.put("leased", VALUE, lease=self._held[-1]))
        return losses

    def _set_slowness(self, running, slowness):
        for core in running:
            core.slowness = slowness
        for number, disk in self._cluster.disks.items() if self._plan.disk else ():
            self._cluster.go_cold(number)
            disk.record_seconds = 1 / self._plan.disk if slowness else 0.0

    def _fail_a_leader(self, client):
        number = int(client._kv.runner.leaders.partitions[0].route.member[-1])
        if self._plan.fault == "kill":
            self._cluster.crash(number)
        else:
            self._network.host(ip_of(number)).freeze()

    def _connect(self, timeout_seconds=TIMEOUT_SECONDS):
        """A client with its connections and sessions."""
        host, peers = self._network.host(next(self._ips)), map(str, self._cluster.addresses)
        options = {"timeout_seconds": timeout_seconds, "random": self._random.random}
        client = Client(host, peers, insecure=True, **options)
        self._network.result_of(client.put_many(dict.fromkeys(KEYS[:100], VALUE)))
        if self._plan.call in ("enqueue", "job"):
            calls = [CALLS[self._plan.call](client, [key]) for key in KEYS[:10]]
            self._network.result_of(gatherResults(calls))
        return client

    def _terms(self):
        groups = [replicas_of(node).all() for node in self._cluster.nodes.values()]
        return sum(max(each[group].raft.term for each in groups) for group in groups[0])

    def _call(self, client, outcomes):
        def done(_):
            self._successes += 1
            outcomes["done"] += 1

        def failed(failure):
            failure.trap(NotDone, OutcomeUnknown, ManyFailed)
            errors = failure.value.errors.values() if failure.check(ManyFailed) else [failure.value]
            outcomes[OutcomeUnknown] += any(isinstance(each, OutcomeUnknown) for each in errors)

        outcomes["begun"] += 1
        call = CALLS[self._plan.call](client, self._random.sample(self._keys, self._key_count))
        return call.addCallbacks(done, failed)

    def _rate(self, seconds):
        before = self._successes
        self._network.run(seconds)
        return (self._successes - before) / seconds

    def _capacity(self, clients):
        """Each caller makes its next call when the last has ended."""
        seconds = self._plan.seconds / 4
        end = self._clock.now + 1.5 * seconds

        async def repeat(client):
            while self._clock.now < end:
                await self._call(client, Counter())

        callers = [
            ensureDeferred(repeat(each)) for each in clients * (2 * CALLERS // self._key_count)
        ]
        self._network.run(seconds / 2)
        rate = self._rate(seconds)
        self._network.result_of(gatherResults(callers))
        return rate

    def _offer(self, clients, per_second, seconds, outcomes):
        """Calls begin at random times, whatever happens to the earlier ones."""
        for _ in range(math.ceil(per_second * seconds)):
            when, client = self._random.uniform(0, seconds), self._random.choice(clients)
            self._clock.after(when, lambda each: self._call(each, outcomes), client)
        return self._rate(seconds)


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.crowd", description=__doc__)
    choices = {"call": [*CALLS], "groups": LAYOUTS, "fault": ["kill", "freeze"]}
    parser.add_argument("--draw", action="store_true", help="let the seed choose the plans")
    for name, default in Plan._field_defaults.items():
        kind, nargs = (type(default[0]), "+") if type(default) is tuple else (type(default), None)
        parser.add_argument(
            f"--{name}", type=kind, nargs=nargs, default=default, choices=choices.get(name)
        )
    asked = vars(parser.parse_args(arguments))
    is_drawn, plan = asked.pop("draw"), Plan(**asked)
    for name in ("clients", "times", "partitions", "seconds", "slowness"):
        if not 0 < getattr(plan, name) < math.inf:
            parser.error(f"--{name} must be above 0")
    for name in ("timeouts", "sizes"):
        if not all(0 < each < math.inf for each in getattr(plan, name)):
            parser.error(f"--{name} must be above 0")
    for name in ("disk", "loaders"):
        if not 0 <= getattr(plan, name) < math.inf:
            parser.error(f"--{name} must be at least 0")
    be_silent()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the pool ends, too
    plans = draw(plan.seed) if is_drawn else [plan]
    with in_parallel(run, plans, len(LAYOUTS)) as results:
        return max(map(report, plans, results, strict=False))


def run(plan):
    return Crowd(plan).run()


def report(plan, result):
    print(plan)
    for name, value in result._asdict().items():
        print(f"{name.replace('_', ' '):28}{value:10.6g}")
    failed = result.failed_checks(plan)
    print(f"FAILED: {', '.join(failed)}" if failed else "passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
