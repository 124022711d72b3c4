"""Seeded runs in which nodes come and go, and one of them starts from an older copy of its disk.

Often no running member has evidence. Then the loss cannot be prevented, but must not be silent.
"""

from __future__ import annotations

import contextlib
import sys
from collections import Counter
from random import Random

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import KvtwistError
from kvtwist.wire.survey import Survey
from tests.durable import DurableCluster, salvaged_values
from tests.seeds import ARE_FIXED, seeds


class Run:
    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        size, replicas = self.random.choice(((3, 3), (3, 3), (4, 3), (5, 3), (5, 5)))
        self.cluster = DurableCluster(size, 2, replicas)
        self.cluster.found()
        self.acknowledged: list[bytes] = []

    def write(self) -> None:
        with contextlib.suppress(KvtwistError):
            client = self.cluster.client(timeout_seconds=1.5)
            try:
                for _ in range(3):
                    key = b"%d" % self.random.getrandbits(64)
                    self.cluster.network.result_of(client.put(key, key))
                    self.acknowledged.append(key)
            finally:
                client.close()

    def only(self, running: set[int]) -> None:
        """Kill and start nodes, one after the other, until these run."""
        cluster = self.cluster
        changes = sorted(running ^ {*cluster.nodes})
        self.random.shuffle(changes)
        for number in changes:
            cluster.run(self.random.choice((0.06, 0.3, 1.0)))
            if number in running:
                cluster.start_node(number)
            else:
                cluster.crash(number, kept=sys.maxsize)

    def phase(self, number: int) -> None:
        """The node runs with some others, and a client writes."""
        others = [each for each in self.cluster.disks if each != number]
        count = self.random.choice((len(others) // 2, len(others) // 2, len(others)))
        self.only({number, *self.random.sample(others, count)})
        self.write()

    def run(self) -> str:
        """Return how the run has ended."""
        cluster, number = self.cluster, self.random.choice([*self.cluster.disks])
        self.phase(number)
        copy = cluster.disks[number].copy()
        for _ in range(self.random.randint(1, 2)):
            self.phase(number)
        away = {*cluster.disks} - {*cluster.nodes}
        self.only({each for each in cluster.nodes if each != number and self.random.random() < 0.2})
        cluster.disks[number] = copy
        self.only({number, *away, *cluster.nodes})
        self.write()
        for _ in range(self.random.randint(0, 1)):
            self.phase(number)
        self.only({*cluster.disks})
        cluster.run(20.0)
        assert not cluster.fatal_errors, cluster.fatal_errors
        return self.judge()

    def judge(self) -> str:
        cluster, client = self.cluster, self.cluster.client()
        survey = Survey(client.ask)
        cluster.network.result_of(Deferred.fromCoroutine(survey.ask_everything(cluster.addresses)))
        summary = survey.summary(survey.verdicts(range(2)))
        if summary.text.startswith("Acknowledged writes may be lost"):
            kept = {key for disk in cluster.disks.values() for key in _keys_on(disk)}
            assert kept.issuperset(self.acknowledged), "salvage cannot find a write"
            return "diverged"
        assert summary.level == "good", summary
        found = cluster.network.result_of(client.get_many(self.acknowledged))
        assert None not in found.values(), "a write is lost, and status does not say so"
        return "whole"


def _keys_on(disk) -> set[bytes]:
    with contextlib.suppress(KvtwistError):  # it has no partition
        return {*salvaged_values(disk)}
    return set()


def ends_of(count: int) -> Counter[str]:
    ends: Counter[str] = Counter()
    for seed in seeds(count):
        try:
            ends[Run(seed).run()] += 1
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    return ends


class AnyRollbackTests(SynchronousTestCase):
    def test_no_write_is_lost_silently(self) -> None:
        """The cluster heals with all writes, or status warns and salvage finds them."""
        ends = ends_of(12)
        if ARE_FIXED:
            self.assertEqual({*ends}, {"whole", "diverged"})
