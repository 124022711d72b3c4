"""Seeded scenes of `get_many` and atomic reads on a shared log, with all that a program can see.

    python -m tests.client.fanout.read_scenes SEEDS [FAULT ...]

It prints a digest of each scene, to compare two checkouts or builds.
"""

import sys
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from hashlib import sha256
from random import Random
from unittest import mock

from twisted.python.failure import Failure

from kvtwist.client import Condition, Get, Put
from kvtwist.errors import ManyFailed
from kvtwist.wire.overload.admission_control import AdmissionControl
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCluster

KEYS = [f"key:{number}" for number in range(24)]
LARGE = [f"large:{number}" for number in range(12)]
SECONDS = 4.0


class Scene:
    """Calls at random times, and one fault after about a second.

    :ivar seen: the outcomes and the reports to ``on_call``, each with its time.
    :ivar requests: the time and the node of each read that the client has sent.
    """

    def __init__(self, seed):
        self.random, self.seen, self.requests = Random(seed), [], []
        self.cluster = cluster = DurableCluster(3, partitions=8)
        self.network, self.clock, self.patches = cluster.network, cluster.network.clock, ExitStack()
        for number in cluster.disks:
            cluster.start_node(number, groups="one")
        cluster.run(5.0)
        self.writer = cluster.client()
        self.client = cluster.client(on_call=self._note_report)
        self.keys, self.timeouts, self.calls_per_second = KEYS, (5, 5, 5, 2, 0.3, 0), 20
        self.wait(self.writer.put_many({f"p/{key}": key for key in KEYS[::2]}, ttl_seconds=7.5))
        self.wait(self.writer.put_many({key: key for key in KEYS[:20]}))
        self.wait(self.client.get_many(KEYS))
        self.leader = int(self.wait(self.writer.topology()).leaders[0].name[-1])
        self.network.overhear = self._note_request

    def wait(self, call):
        return self.network.result_of(call)

    def after(self, seconds, action):
        self.clock.after(seconds, lambda _: action(), None)

    def play(self, fault):
        with self.patches:
            self.after(1 + self.random.random() / 2, fault(self) or (lambda: None))
            for number in range(int(SECONDS * self.calls_per_second)):
                self.after(self.random.uniform(0, SECONDS), partial(self._call, number))
            self.cluster.run(SECONDS + 7)
        return self

    def _call(self, number):
        random = self.random
        kv = self.client.with_timeout(random.choice(self.timeouts) or 1e-9)
        kv = kv.with_prefix("p/") if random.random() < 0.2 and self.keys is KEYS else kv
        keys = random.choices(self.keys, k=random.choice((1, 2, 10, 30)))
        if random.random() < 0.05:
            keys.insert(random.randrange(len(keys)), "k" * 5000)
        begin = random.choice(
            [
                lambda: kv.get_many(keys),
                lambda: kv.get_many(map(str.encode, keys), consistency="recent"),
                lambda: kv.transaction(*map(Get, keys)),
                lambda: kv.transaction(*map(Get, keys)),
                lambda: kv.transaction(Get(keys[0]), when=[Condition(keys[-1], None)]),
                lambda: self.writer.transaction(*[Put(key, str(number)) for key in KEYS[:9]]),
            ]
        )
        call = begin().addBoth(self._note_outcome, number)
        if random.random() < 0.1:
            self.after(random.choice((0, 0.001, 0.7)), call.cancel)

    def _note_outcome(self, outcome, number):
        shown = _shown(outcome.value if isinstance(outcome, Failure) else outcome)
        self.seen.append((round(self.clock.now, 6), number, shown))

    def _note_report(self, report):
        seconds = round(report.duration_seconds, 6)
        fixed = replace(report, started_at=0, duration_seconds=seconds, error=_shown(report.error))
        self.seen.append((round(self.clock.now, 6), fixed))

    def _note_request(self, transport, data):
        if transport.host.ip == CLIENT_IP:
            count = data.count(b"\x07GetMany") + data.count(b"\x0bObserveKeys")
            self.requests += [(round(self.clock.now, 6), transport.other.host.ip)] * count


def _shown(outcome):
    parts = (outcome.results, outcome.errors) if isinstance(outcome, ManyFailed) else ()
    text = repr((outcome, str(outcome), *parts))
    return text if len(text) < 3000 else f"{text[:300]}... {sha256(text.encode()).hexdigest()}"


def healthy(scene):
    pass


def crowd(scene):
    """More calls than the window admits."""
    return lambda: [scene._call(1000 + number) for number in range(256)]


def killed_leader(scene):
    return lambda: scene.cluster.crash(scene.leader)


def frozen_leader(scene):
    return scene.network.host(ip_of(scene.leader)).freeze


def leader_that_answers_late(scene):
    """Each of its packets to the client takes 0.8 s."""
    slow = ip_of(scene.leader), CLIENT_IP
    return lambda: setattr(
        scene.network, "delay_seconds", lambda *way: 0.8 if way == slow else 0.001
    )


def leader_out_of_reach(scene):
    way = CLIENT_IP, ip_of(scene.leader)
    return lambda: setattr(scene.network, "cuts", {way, way[::-1]})


def no_quorum(scene):
    return lambda: [scene.cluster.crash(each) for each in (1, 2, 3) if each != scene.leader]


def overload(scene):
    def begin():
        end = scene.clock.now + scene.random.choice((0.3, 2, 9))
        refusing = mock.patch.multiple(
            AdmissionControl,
            try_admit=lambda *_: scene.clock.now >= end,
            wait=lambda *given: scene.clock.after(0.1, given[-1], False),
        )
        scene.patches.enter_context(refusing)

    scene.calls_per_second = 60
    return begin


def switch_of_the_layout(scene):
    scene.calls_per_second = 100
    scene.after(3, lambda: scene.writer.change_map("set", "groups", "one"))
    return lambda: scene.writer.change_map("set", "groups", "each")


def closed_client(scene):
    return lambda: (scene._call(1000), scene._call(1001), scene.client.close())


def large_values(scene, size_bytes=500_000):
    """Some do not fit into an answer, and some not into an atomic read."""
    scene.wait(scene.writer.put_many(dict.fromkeys(LARGE, bytes(size_bytes))))
    scene.keys, scene.calls_per_second = LARGE, 3


def slow_link(scene):
    large_values(scene, 100_000)
    scene.network.slow_hosts[CLIENT_IP], scene.calls_per_second = 400_000, 1


FAULTS = (
    healthy,
    crowd,
    killed_leader,
    frozen_leader,
    leader_that_answers_late,
    leader_out_of_reach,
    no_quorum,
    overload,
    switch_of_the_layout,
    closed_client,
    large_values,
    slow_link,
)

if __name__ == "__main__":
    for seed in range(int(sys.argv[1])):
        for each in [globals()[name] for name in sys.argv[2:]] or FAULTS:
            played = Scene(seed).play(each)
            digest = sha256(repr((played.seen, played.requests)).encode()).hexdigest()
            print(seed, each.__name__, len(played.seen), len(played.requests), digest[:16])
