"""Serves the figures of ``kvcli queue list`` to Prometheus. No node does: names are keys."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure
from twisted.web import http

from kvtwist.cli.show import Printer, field_of
from kvtwist.client import Client, QueueStats
from kvtwist.core.address import Address
from kvtwist.core.status.metrics import GAUGE, Labels, Metric
from kvtwist.core.text import printable
from kvtwist.errors import KvtwistError
from kvtwist.recipes.queues.inspection import STATES
from kvtwist.web.metrics import metrics_reply
from kvtwist.web.server import GetResource, HttpPort, Reply


def queue_metrics(queues: Sequence[QueueStats]) -> list[Metric]:
    """Labels must be UTF-8, and differ for different queues. So they have escapes."""
    named = {(field_of(each.name), field_of(each.prefix)): each for each in queues}
    jobs: dict[Labels, float] = {
        (*labels, state): getattr(each, state) for labels, each in named.items() for state in STATES
    }
    ages: dict[Labels, float] = {labels: each.oldest_seconds for labels, each in named.items()}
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
    ]


class Exporter:
    """Scrapes that overlap share one collection, which goes on if they give up."""

    def __init__(self, client: Client, printer: Printer, prefix: bytes) -> None:
        self._client = client
        self._printer = printer
        self._prefix = prefix
        self._scrapes: list[Deferred[Reply]] = []
        self._is_collecting = False
        self._has_failed = False

    def listen(self, reactor: Any, address: Address) -> None:
        """:raises ConfigurationError: when that is not possible."""
        HttpPort(reactor, address, {"/metrics": GetResource(self.scrape)}, {}).listen("--listen")

    def scrape(self) -> Deferred[Reply]:
        scrape: Deferred[Reply] = Deferred(lambda cancelled: self._scrapes.remove(cancelled))
        self._scrapes.append(scrape)
        if not self._is_collecting:
            self._is_collecting = True
            Deferred.fromCoroutine(self._collect()).addBoth(self._answer)
        return scrape

    async def _collect(self) -> Reply:
        try:
            queues = await self._client.queues(self._prefix)
        except KvtwistError as error:
            why = f"the queues cannot be read: {error}"
            if not self._has_failed:  # Prometheus shows only the status
                self._printer.error(why)
            self._has_failed = True
            return Reply(f"{printable(why)}\n", status=http.SERVICE_UNAVAILABLE)
        self._has_failed = False
        return metrics_reply(queue_metrics(queues))

    def _answer(self, result: Reply | Failure) -> None:
        scrapes, self._scrapes, self._is_collecting = self._scrapes, [], False
        for each in scrapes:
            each.callback(result)  # of a failure, its errback
