"""One run with three nodes, two prefork workers and two producers on loopback.

No worker consumes the bodies of chords. So their queue shows how often each was enqueued, which
the runs of a body could not tell from a second delivery.
"""

from __future__ import annotations

import json
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

from celery import chord, uuid
from kombu.exceptions import OperationalError
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvtwist.celery.outages import OUTAGES
from kvtwist.testing.processes import Program
from tests.chaos.celery.verdict import Evidence
from tests.chaos.cluster import Cluster
from tests.chaos.faults import Faults
from tests.chaos.schedule import Kind, draw
from tests.processes.celery_site import SECONDS_MAX, Site

NODES, WORKERS, PRODUCERS = 3, 2, 2
KINDS = (Kind.KILL, Kind.KILL_MAJORITY, Kind.KILL_ALL, Kind.FREEZE, Kind.FREEZE_MAJORITY)
DRAIN_SECONDS_MAX = 150.0


class Campaign:
    """:ivar counts: of the faults, and of the calls that have failed."""

    def __init__(self, reactor: Any, cluster: Cluster, site: Site, seed: int) -> None:
        self._reactor, self._cluster, self._site, self._seed = reactor, cluster, site, seed
        self._evidence, self.counts = Evidence(), Counter[str]()
        self._accepted: dict[int, Any] = {}
        self._numbers, self._lives, self._stop = count(), count(), Event()
        self._workers = [self._start_worker() for _ in range(WORKERS)]

    async def run(self, seconds: float) -> Evidence:
        for worker in self._workers:
            worker.wait_for(r"ready\.", SECONDS_MAX)
        with ThreadPoolExecutor(PRODUCERS) as threads:
            producers = [threads.submit(self._produce, each) for each in range(PRODUCERS)]
            try:
                await self._until_a_chord_is_accepted()
                faults = self._disturb_nodes(seconds), self._disturb_workers(seconds)
                await gatherResults(map(Deferred.fromCoroutine, faults), consumeErrors=True)
            finally:
                self._stop.set()
        for producer in producers:
            producer.result()
        await self._drain()
        return self._collect()

    async def _until_a_chord_is_accepted(self) -> None:
        """A short run could otherwise fall into one outage, and have nothing to check."""
        end, chords = time.monotonic() + SECONDS_MAX, self._evidence.chords
        while not any(each[0] in self._accepted for each in [*chords.values()]):
            assert time.monotonic() < end, "a healthy cluster has accepted no chord"
            await deferLater(self._reactor, 0.1)

    def _produce(self, producer: int) -> None:
        random, tasks = Random(f"producer {producer} {self._seed}"), self._site.tasks
        while not self._stop.wait(random.uniform(0.1, 0.9)):
            numbers = [next(self._numbers) for _ in range(random.choice((1, 1, 1, 2, 5)))]
            parts = [tasks["late"].s(each, seconds=random.uniform(0, 0.3)) for each in numbers]
            results, body = [each.freeze() for each in parts], uuid()
            try:
                if len(parts) == 1:
                    parts[0].apply_async(countdown=random.choice((None, None, 1)))
                else:
                    self._evidence.chords[body] = numbers
                    chord(parts, tasks["total"].s().set(queue="bodies")).apply_async(task_id=body)
            except (OperationalError, *OUTAGES):
                self._evidence.doubtful.add(body)
                self.counts["failed calls"] += 1
            else:
                self._accepted.update(zip(numbers, results, strict=True))

    async def _disturb_nodes(self, seconds: float) -> None:
        async def no_target(*_: object) -> tuple[int, ...]:
            raise AssertionError("unreachable: these kinds of faults name their nodes")

        clock = time.monotonic
        faults = Faults(self._reactor, clock, self._cluster, None, no_target, no_target, print)
        await faults.run(
            draw(self._seed, seconds, NODES, 1, has_network=False, kinds=KINDS), clock()
        )
        self.counts.update(each.fault.kind.value for each in faults.happened)
        self._evidence.problems += faults.problems

    async def _disturb_workers(self, seconds: float) -> None:
        random, end = Random(f"workers {self._seed}"), time.monotonic() + seconds
        kills: list[Callable[[int, float], None]] = []
        while time.monotonic() < end:
            await deferLater(self._reactor, random.uniform(2, 6))
            kills = kills or random.sample([self._kill_worker, self._kill_child], 2)
            self._look()
            kills.pop()(random.randrange(WORKERS), random.random())

    def _kill_worker(self, number: int, _: float) -> None:
        self._workers[number].kill_all()
        self._workers[number] = self._start_worker()
        self.counts["kill -9 of a worker"] += 1

    def _kill_child(self, number: int, share: float) -> None:
        """Celery ends a worker that loses a child while it starts."""
        ready = [each for each in self._workers if "ready." in each.output and each.status is None]
        if not ready:
            return
        pid = ready[number % len(ready)].pid
        if children := Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with suppress(ProcessLookupError):
                os.kill(int(children[int(share * len(children))]), signal.SIGKILL)
                self.counts["kill -9 of a pool child"] += 1

    def _start_worker(self) -> Program:
        return self._site.start(f"life-{next(self._lives)}", "--without-mingle")

    def _look(self) -> None:
        for number, worker in enumerate(self._workers):
            if worker.status is not None:
                self._evidence.problems.append(f"a worker has ended: {worker.output[-2000:]}")
                self._workers[number] = self._start_worker()

    async def _drain(self) -> None:
        """A dead worker's jobs return when their claims end."""
        end, queue = time.monotonic() + DRAIN_SECONDS_MAX, self._site.queue()
        while queue.count() and time.monotonic() < end:
            self._look()
            await deferLater(self._reactor, 1)
        stats = queue.stats()
        if stats.waiting or stats.delayed or stats.running or stats.dead:
            self._evidence.problems.append(f"jobs are left: {stats}")

    def _collect(self) -> Evidence:
        evidence = self._evidence
        for number, result in self._accepted.items():
            evidence.results[number] = result.result if result.successful() else result.state
        for job in self._site.queue("bodies").list("waiting", limit=None):
            envelope = json.loads(job.value)
            evidence.bodies.append((envelope["headers"]["id"], json.loads(envelope["body"])[0][0]))
        evidence.runs = self._site.labels("ended")
        self._cluster.look()
        evidence.problems += self._cluster.ended_unasked + self._cluster.problems()
        return evidence
