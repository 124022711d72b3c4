"""Answers the requests of the queue dashboard. `docs/internals/events.md` lists them.

Counts cost the cluster more as queues and jobs grow, so they are then cached for longer. The index
of queues is always read at the full rate, which reveals an outage whatever is in the cache.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from typing import Any, Final, cast

from twisted.internet.defer import Deferred

from kvtwist.cli.queues.dashboard.cache import CachedRead
from kvtwist.cli.queues.dashboard.rows import (
    Row,
    address_of,
    job_row,
    parse_queue_address,
    queue_row,
)
from kvtwist.cli.queues.listing import Index, read_index
from kvtwist.cli.queues.names import queue_of
from kvtwist.client import Client
from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, STATES, JobState
from kvtwist.client.queues.managing.stats import capped_stats
from kvtwist.client.queues.managing.workers import list_workers
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.model.policy import Policy
from kvtwist.client.queues.queue import Queue
from kvtwist.client.queues.scheduling.listing import list_schedules
from kvtwist.client.queues.source import source_of
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.web.page import queue_page
from kvtwist.web.posts import PostResource, json_answer, shown
from kvtwist.web.server import GetResource, Paths, html

JOBS_MAX: Final = 50
LISTINGS_MAX: Final = 32
QUEUES_PER_SECOND: Final = 5
JOBS_PER_SECOND: Final = 5000
"""The average rates at which an open page counts."""
LISTING_PAUSE_FACTOR: Final = 20
LISTING_PAUSE_SECONDS_MAX: Final = 60.0
"""Finding the jobs in one state can read the whole queue, so its pause grows with its duration."""


class QueueDashboard:
    """The dashboard of the queues whose names begin with *prefix*."""

    def __init__(self, client: Client, prefix: bytes, count_max: int) -> None:
        self._client = client
        self._kv = client._kv
        self._prefix = prefix
        self._count_max = count_max
        self._turns = Semaphore(QUEUES_AT_ONCE)
        self._index = CachedRead(self._kv.seconds, partial(read_index, self._kv, prefix))
        self._queues: dict[str, CachedRead[Row]] = {}
        self._rows: list[Row] = []
        self._listing = lru_cache(LISTINGS_MAX)(self._new_listing)

    def paths(self, secret: str, page_path: str) -> Paths:
        def post(work: Callable[..., Any], *fields: str) -> PostResource:
            return PostResource(secret, fields, json_answer(work))

        page = html(queue_page())
        return {
            page_path: GetResource(lambda: page),
            "/overview": post(self.overview, "address"),
            "/listing": post(self.listing, "address", "state", "id"),
            "/retry": post(partial(self._change, Queue.retry), "address", "id"),
            "/cancel": post(partial(self._change, Queue.cancel), "address", "id"),
        }

    async def index(self) -> Index:
        try:
            return await self._index.get()
        except KvtwistError:
            self._forget([*self._queues])
            raise

    async def overview(self, chosen: str) -> Row:
        """Return the readable queues. The *chosen* queue is as fresh as if it were the only one."""
        index = await self.index()
        addresses = {each: address_of(each.name, each.client_prefix) for each in index.layouts}
        queues = self._queues = {
            address: self._queues.get(address)
            or CachedRead(self._kv.seconds, partial(self._turns.run, self._read_queue, layout))
            for layout, address in addresses.items()
        }
        all_seconds = _pause_seconds(self._rows)
        own_seconds = _pause_seconds(row for row in self._rows if row["address"] == chosen)

        async def read(layout: Layout) -> Row:
            address = addresses[layout]
            return await queues[address].get(own_seconds if address == chosen else all_seconds)

        listing = await index.read_each(read)
        rows = self._rows = [*listing.rows.values()]
        age_seconds = max((each.age_seconds for each in queues.values()), default=0)
        return {
            "prefix": shown(self._prefix),
            "queues": rows,
            "age_seconds": age_seconds,
            "missing": str(listing.error or ""),
        }

    async def _read_queue(self, layout: Layout) -> Row:
        source = source_of(self._kv, layout.name, layout, Policy())
        counts = await capped_stats(source, self._count_max)
        workers = await list_workers(self._kv, layout)
        return queue_row(counts, workers, await list_schedules(self._kv, layout), source.seconds())

    async def listing(self, address: str, state: str, job_id: str) -> Row:
        """Return the job with *job_id*, or else the first jobs in *state*, or else in any state."""
        read = self._listing(address, state, job_id)
        seconds = min(LISTING_PAUSE_FACTOR * read.took_seconds, LISTING_PAUSE_SECONDS_MAX)
        return await read.get(seconds) | {"age_seconds": read.age_seconds}

    def _new_listing(self, address: str, state: str, job_id: str) -> CachedRead[Row]:
        queue = self._queue(address)

        async def read() -> Row:
            found = await (
                _one_job(queue, job_id) if job_id else first_jobs(queue, state, JOBS_MAX)
            )
            return found | {"now": queue._source.seconds()}

        return CachedRead(self._kv.seconds, read)

    async def _change(
        self, change: Callable[[Queue, str], Deferred[bool]], address: str, job_id: str
    ) -> Row:
        queue = self._queue(address)
        try:
            return {"changed": await change(queue, job_id)}
        finally:
            self._forget([address])

    def _forget(self, addresses: Iterable[str]) -> None:
        """Drop cached reads, and also those under way, which may have missed a change."""
        gone = {*addresses}
        self._queues = {key: read for key, read in self._queues.items() if key not in gone}
        self._listing.cache_clear()

    def _queue(self, address: str) -> Queue:
        try:
            queue = queue_of(self._client, *parse_queue_address(address))
        except ValueError:
            raise ConfigurationError('send the "address" of a queue') from None
        if not queue._whole.prefix.startswith(self._prefix):
            raise ConfigurationError("this queue is outside the dashboard's PREFIX")
        return queue


async def first_jobs(queue: Queue, state: str, limit: int) -> Row:
    """Return the first jobs in *state*, which is empty for all. Raises `ValueError` if unknown."""
    jobs = await queue.list(cast(JobState, state) if state else None, limit=limit + 1)
    return {"jobs": [*map(job_row, jobs[:limit])], "has_more": len(jobs) > limit}


async def _one_job(queue: Queue, job_id: str) -> Row:
    job = await queue.show(job_id)
    return {"jobs": [job_row(job)] if job else [], "has_more": False}


def _pause_seconds(rows: Iterable[Row]) -> float:
    counts = [sum(int(row[state]) for state in STATES) for row in rows]
    return len(counts) / QUEUES_PER_SECOND + sum(counts) / JOBS_PER_SECOND
