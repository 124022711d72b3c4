"""Finds out which of the jobs in one process crashes it. A crash loses them all alike.

1. A job's metadata says that it runs *alone* only while that is true, and only if the job is a
   suspect. Only then does a crash count, so a job's first crashes are free.
2. A *suspect*, which has lost several attempts in a row, is isolated: it waits until the other
   jobs have ended, and none begins beside it. Both waits are bounded, because a job may itself wait
   for another.

Clients on different event loops know nothing of each other.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import Any, Final, Protocol
from weakref import WeakKeyDictionary

from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.policy import SUSPECT_LOST, Policy
from kvtwist.core.backoff import backoff
from kvtwist.runtime.waiting import Waiters

PATIENCE_SECONDS: Final = 30.0
PATIENCE_SECONDS_MAX: Final = 600.0
"""The bound of each wait. It doubles with each lost attempt."""


class RunningJob(Protocol):
    """`kvtwist.client.queues.claiming.attempt.Attempt`."""

    metadata: JobMetadata

    async def set_alone(self, is_alone: bool) -> None: ...


class RunningJobs:
    """The jobs that one process runs or is claiming."""

    def __init__(self) -> None:
        self._jobs: dict[RunningJob, None] = {}
        self._suspect: RunningJob | None = None
        self._isolated_until_seconds = -inf
        self._waiting: Waiters[None] = Waiters()

    def is_isolating(self, kv: KV) -> bool:
        """Whether a suspect keeps other jobs from being claimed."""
        return self._suspect is not None and kv.seconds() < self._isolated_until_seconds

    async def wait_while_isolating(self, kv: KV) -> None:
        while self.is_isolating(kv):
            await self._change(kv, self._isolated_until_seconds)

    def would_be_alone(self, metadata: JobMetadata, replaced: RunningJob | None) -> bool:
        """Whether a job with this metadata begins alone, if its claim finishes the job
        *replaced*."""
        return metadata.lost >= SUSPECT_LOST and all(each is replaced for each in self._jobs)

    def add(self, job: RunningJob) -> None:
        """Register a job before its claim is sent. No other may be in isolation."""
        self._jobs[job] = None
        if job.metadata.lost >= SUSPECT_LOST:
            self._suspect, self._isolated_until_seconds = job, inf

    async def prepare(self, kv: KV, job: RunningJob) -> None:
        """Return when a job that is claimed may run, and the metadata of all jobs obeys rule 1."""
        if job is self._suspect:
            times = job.metadata.lost - SUSPECT_LOST
            seconds = backoff(times, PATIENCE_SECONDS, PATIENCE_SECONDS_MAX)
            end_seconds = kv.seconds() + seconds
            while len(self._jobs) > 1 and kv.seconds() < end_seconds:
                await self._change(kv, end_seconds)
            if len(self._jobs) == 1:
                await job.set_alone(True)
            self._isolated_until_seconds = kv.seconds() + seconds
            self._waiting.wake(None)
        if len(self._jobs) > 1:
            for each in [each for each in self._jobs if each.metadata.is_alone]:
                await each.set_alone(False)

    def remove(self, kv: KV, job: RunningJob) -> None:
        self._jobs.pop(job, None)
        if self._suspect is not None:
            self._suspect = None if job is self._suspect else self._suspect
            # The garbage collector may be the caller.
            kv.reactor.callLater(0, self._waiting.wake, None)

    async def _change(self, kv: KV, end_seconds: float) -> None:
        waiting = self._waiting.wait()
        if end_seconds < inf:
            waiting.addTimeout(max(0.0, end_seconds - kv.seconds()), kv.reactor)
        with suppress(TimedOut):
            await waiting


class _Unwatched(RunningJobs):
    """It knows no job, so none is a suspect, and none waits for one."""

    def would_be_alone(self, metadata: JobMetadata, replaced: RunningJob | None) -> bool:
        return False

    def add(self, job: RunningJob) -> None:
        pass


_UNWATCHED: Final = _Unwatched()
_by_loop: WeakKeyDictionary[Any, RunningJobs] = WeakKeyDictionary()


def running_jobs(kv: KV, policy: Policy) -> RunningJobs:
    if not policy.isolates:
        return _UNWATCHED
    loop = getattr(kv.reactor, "loop", kv.reactor)
    return _by_loop.get(loop) or _by_loop.setdefault(loop, RunningJobs())
