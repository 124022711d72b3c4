"""Serves the stats of ``kvcli queue list`` to Prometheus. No node does: names are keys."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.web import http

from kvtwist.cli.queues.renewal import IndexRenewal
from kvtwist.cli.show import Printer, field_of
from kvtwist.client import Client
from kvtwist.client.queues.inspection import STATES
from kvtwist.client.queues.managing.stats import CappedStats
from kvtwist.client.queues.managing.workers import WorkerInfo, all_workers
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.scheduling.listing import ScheduleInfo, all_schedules
from kvtwist.client.recipes.outages import stops_waiting
from kvtwist.core.address import Address
from kvtwist.core.status.metrics import COUNTER, GAUGE, Labels, Metric, gauge
from kvtwist.core.text import printable
from kvtwist.errors import KvtwistError
from kvtwist.runtime.waiting import SingleFlight
from kvtwist.web.metrics import metrics_reply
from kvtwist.web.server import GetResource, HttpPort, Reply

WAIT_SECONDS: Final = 5.0
"""How long a scrape waits for new stats: half of Prometheus' default timeout."""

_WORKER_METRICS: Final = (
    ("slots", "slots", "How many jobs of the queue the worker can run at once."),
    ("busy", "busy_slots", "How many jobs of the queue the worker is running."),
    (
        "oldest_started_at",
        "oldest_job_timestamp_seconds",
        "When the worker's oldest running job started; absent without one.",
    ),
    ("finished", "finished_jobs_total", "The worker's attempts that have succeeded."),
    ("failed", "failed_jobs_total", "The worker's attempts that have failed."),
    ("job_seconds", "job_seconds_total", "The duration of the finished and failed attempts."),
)
"""Each has a field of `WorkerInfo`, the end of its name, and its meaning."""


def queue_metrics(
    queues: Sequence[CappedStats],
    age_seconds: float = 0.0,
    schedules: Sequence[tuple[Layout, ScheduleInfo]] = (),
    workers: Sequence[tuple[Layout, WorkerInfo]] = (),
) -> list[Metric]:
    """Labels must be UTF-8, and differ for different queues. So they have escapes."""
    named = {(field_of(each.stats.name), field_of(each.stats.prefix)): each for each in queues}
    jobs: dict[Labels, float] = {
        (*labels, state): getattr(each.stats, state)
        for labels, each in named.items()
        for state in STATES
    }
    ages: dict[Labels, float] = {
        labels: each.stats.oldest_seconds for labels, each in named.items()
    }
    capped: dict[Labels, float] = {
        (*labels, state): 1 for labels, each in named.items() for state in sorted(each.capped)
    }
    series = {_labels(queue, each.name): each for queue, each in schedules}
    listed = Counter(_labels(queue) for queue, _ in workers)
    return [
        Metric(
            "kvtwist_queue_jobs",
            GAUGE,
            "How many jobs are waiting, delayed, running or dead.",
            jobs,
            ("queue", "prefix", "state"),
        ),
        Metric(
            "kvtwist_queue_oldest_seconds",
            GAUGE,
            "How long the first waiting job has been due; 0 without one.",
            ages,
            ("queue", "prefix"),
        ),
        Metric(
            "kvtwist_queue_oldest_due_timestamp_seconds",
            GAUGE,
            "The due time of the first waiting job; absent without one.",
            {labels: each.oldest_due_at for labels, each in named.items() if each.stats.waiting},
            ("queue", "prefix"),
        ),
        Metric(
            "kvtwist_queue_jobs_capped",
            GAUGE,
            "1 if the count is only a lower bound, because of --count-max; otherwise absent.",
            capped,
            ("queue", "prefix", "state"),
        ),
        Metric(
            "kvtwist_queue_retrying_jobs",
            GAUGE,
            "How many jobs have failed or crashed, and are not dead letters.",
            {labels: each.retrying for labels, each in named.items()},
            ("queue", "prefix"),
        ),
        Metric(
            "kvtwist_queue_job_failures_max",
            GAUGE,
            "The most failed attempts of any retrying job; 0 without one.",
            {labels: each.failures_max for labels, each in named.items()},
            ("queue", "prefix"),
        ),
        Metric(
            "kvtwist_queue_schedule_fired_timestamp_seconds",
            GAUGE,
            "The scheduled time of the schedule's last job; absent before the first.",
            {labels: each.fired_at for labels, each in series.items() if each.fired_at is not None},
            ("queue", "prefix", "schedule"),
        ),
        Metric(
            "kvtwist_queue_schedule_next_timestamp_seconds",
            GAUGE,
            "The schedule's next time. If it has passed, no process runs the schedule.",
            {labels: each.next_at for labels, each in series.items()},
            ("queue", "prefix", "schedule"),
        ),
        Metric(
            "kvtwist_queue_schedule_skipped_total",
            COUNTER,
            "The times that got no job, because the previous job was waiting or running.",
            {labels: each.skipped for labels, each in series.items()},
            ("queue", "prefix", "schedule"),
        ),
        Metric(
            "kvtwist_queue_schedule_skipped_timestamp_seconds",
            GAUGE,
            "The schedule's last skipped time; absent before the first.",
            {labels: each.skipped_at for labels, each in series.items() if each.skipped_at},
            ("queue", "prefix", "schedule"),
        ),
        Metric(
            "kvtwist_queue_workers",
            GAUGE,
            "How many workers are listed. Programs that call work() or take() are not.",
            {labels: listed[labels] for labels in named},
            ("queue", "prefix"),
        ),
        *_worker_metrics(workers),
        gauge(
            "kvtwist_queue_metrics_age_seconds",
            "How long ago the collection of these figures began.",
            age_seconds,
        ),
    ]


def _worker_metrics(workers: Sequence[tuple[Layout, WorkerInfo]]) -> list[Metric]:
    """Each worker has its own series, because a sum of counters would fall when one exits."""
    reports = {
        _labels(queue, each.name, each.host, str(each.pid)): each._asdict()
        for queue, each in workers
    }
    return [
        Metric(
            f"kvtwist_queue_worker_{name}",
            COUNTER if name.endswith("_total") else GAUGE,
            meaning,
            {labels: each[field] for labels, each in reports.items() if each[field] is not None},
            ("queue", "prefix", "worker", "host", "pid"),
        )
        for field, name, meaning in _WORKER_METRICS
    ]


def _labels(queue: Layout, *more: str) -> Labels:
    return tuple(map(field_of, (queue.name, queue.client_prefix, *map(str.encode, more))))


class Exporter:
    """Scrapes that overlap share one collection, which goes on if they give up. While it is slow,
    they get the stats of the previous one, unless that has failed.

    :ivar ended: fails when the cluster is gone for good, as after a restore.
    """

    def __init__(
        self, client: Client, printer: Printer, prefix: bytes, count_max: float = inf
    ) -> None:
        self.ended: Deferred[int] = Deferred()
        self._client = client
        self._kv = client._kv
        self._printer = printer
        self._prefix = prefix
        self._count_max = count_max
        self._collecting: SingleFlight[Reply] = SingleFlight()
        self._renewal = IndexRenewal(self._kv, lambda text: printer.error(f"warning: {text}"))
        self._renewing: SingleFlight[None] = SingleFlight()
        self._queues: list[CappedStats] | None = None
        self._schedules: list[tuple[Layout, ScheduleInfo]] = []
        self._workers: list[tuple[Layout, WorkerInfo]] = []
        self._began_seconds = 0.0
        self._has_failed = False

    def listen(self, reactor: Any, address: Address, check_host: bool) -> None:
        """:raises ConfigurationError: when that is not possible."""
        paths = {"/metrics": GetResource(self.scrape)}
        for_all, for_this_machine = ({}, paths) if check_host else (paths, {})
        HttpPort(reactor, address, for_all, for_this_machine).listen("--listen")

    def scrape(self) -> Deferred[Reply]:
        scrape = self._collecting.run(None, self._collect)
        if (previous := self._queues) is not None:
            scrape.addTimeout(WAIT_SECONDS, self._kv.reactor, lambda *_: self._reply(previous))
        return scrape

    async def _collect(self) -> Reply:
        began_seconds = self._kv.seconds()
        try:
            self._schedules = await all_schedules(self._kv, self._prefix)
            self._workers = await all_workers(self._kv, self._prefix)
            self._queues = await self._client._queue_stats(self._prefix, False, self._count_max)
        except KvtwistError as error:
            why = f"the queues cannot be read: {error}"
            if not self.ended.called and stops_waiting(self._kv):
                self.ended.errback(error)
            elif not self._has_failed:  # Prometheus shows only the status
                self._printer.error(why)
            self._has_failed, self._queues = True, None
            return Reply(f"{printable(why)}\n", status=http.SERVICE_UNAVAILABLE)
        self._has_failed, self._began_seconds = False, began_seconds
        # The scrape does not wait for this, because writes can hang while reads work.
        self._renewing.run(None, partial(self._renewal.renew, [q.stats for q in self._queues]))
        return self._reply(self._queues)

    def _reply(self, queues: Sequence[CappedStats]) -> Reply:
        age_seconds = self._kv.seconds() - self._began_seconds
        return metrics_reply(queue_metrics(queues, age_seconds, self._schedules, self._workers))
