"""Lists a worker in its queue, with a key that expires. No job ever waits for these writes."""

from __future__ import annotations

import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import Final

from twisted.internet.defer import CancelledError, Deferred, succeed

from kvtwist.client.queues.claiming.attempt import wait_at_most
from kvtwist.client.queues.managing.workers import WorkerInfo, encode_report
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working.activity import Activity
from kvtwist.client.queues.working.worker import Worker
from kvtwist.client.recipes.acquisition import unique_name
from kvtwist.errors import KvtwistError, Refused

TTL_SECONDS: Final = 60.0
IDLE_SECONDS: Final = 20.0
BUSY_SECONDS: Final = 3.0
FIRST_SECONDS: Final = 1.0
"""A shorter run writes nothing, as in a test or a crash loop."""
REMOVAL_SECONDS: Final = 0.25
"""With the grace time and the release of jobs, an exit stays within Docker's 10 s."""


class Reporter:
    """Writes the key of one worker and queue. Nobody else does, so the writes need no condition."""

    def __init__(
        self, source: Source, activity: Activity, slots: int, name: str, queues: tuple[bytes, ...]
    ) -> None:
        self._source = source
        self._kv = source.kv
        self._activity = activity
        self._key = source.layout.worker(name)
        self._identity = name, socket.gethostname(), os.getpid(), queues, slots
        self._began_seconds = self._kv.seconds()
        self._reporting: Deferred[None] = succeed(None)
        self._may_have_key = self._has_warned = self._is_stopped = False

    def start(self) -> None:
        self._reporting = Deferred.fromCoroutine(self._report())

    def stop(self) -> Deferred[None]:
        """Remove the key. This never fails: in an outage, the key is left to expire."""
        self._is_stopped = True
        self._reporting.cancel()
        return wait_at_most(self._kv, REMOVAL_SECONDS, Deferred.fromCoroutine(self._remove()))

    async def _report(self) -> None:
        kv, activity, reported, due_seconds = self._kv, self._activity, None, -inf
        with suppress(CancelledError):
            await kv.links.pause(FIRST_SECONDS)
            while not self._is_stopped and not kv.links.is_stopped:
                state = activity.finished, activity.failed, [*activity.running.values()]
                if (state != reported or kv.seconds() >= due_seconds) and await self._write():
                    reported, due_seconds = state, kv.seconds() + IDLE_SECONDS
                if not self._is_stopped:  # a cancelled write may end with an error of its own
                    await kv.links.pause(BUSY_SECONDS)

    async def _write(self) -> bool:
        self._may_have_key = True
        try:
            await self._kv.put(self._key, encode_report(self._info()), TTL_SECONDS)
        except KvtwistError as error:
            if isinstance(error, Refused) and not self._has_warned:  # the worker logs outages
                self._has_warned = True
                subject = f"this worker cannot list itself in {self._source.what}:"
                self._kv.links.log.report(subject, str(error))
            return False
        return True

    async def _remove(self) -> None:
        if self._may_have_key:
            with suppress(KvtwistError, CancelledError):
                await self._kv.delete(self._key)

    def _info(self) -> WorkerInfo:
        activity, now = self._activity, self._source.known.clock.seconds(self._kv)
        offset_seconds, oldest = now - self._kv.seconds(), next(iter(activity.running), None)
        return WorkerInfo(
            *self._identity,
            len(activity.running),
            None if oldest is None else oldest.id,
            None if oldest is None else round(activity.running[oldest] + offset_seconds, 3),
            activity.finished,
            activity.failed,
            round(activity.job_seconds, 6),
            round(self._began_seconds + offset_seconds, 3),
            round(now, 3),
        )


def reporters_of(workers: Mapping[Worker, tuple[Source, int]]) -> dict[Worker, Reporter]:
    """Make the reporters of a process, from the queue and the number of slots of each worker."""
    queues = tuple({source.whole.name: None for source, _ in workers.values()})
    shared, seen, reporters = unique_name(), set[bytes](), {}
    for worker, (source, slots) in workers.items():
        if source.layout != source.layout.dead:  # a handler of dead letters drains no backlog
            name = unique_name() if source.whole.prefix in seen else shared
            seen.add(source.whole.prefix)
            reporters[worker] = Reporter(source, worker.activity, slots, name.decode(), queues)
    return reporters
