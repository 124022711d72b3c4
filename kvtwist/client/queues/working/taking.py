"""Claims a free job."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.client.operations import Condition
from kvtwist.client.queues.claiming.attempt import STOP_SECONDS, Attempt, wait_at_most
from kvtwist.client.queues.claiming.claim_request import ClaimRequest
from kvtwist.client.queues.claiming.crash_isolation import running_jobs
from kvtwist.client.queues.finding.finder import PATIENT_SECONDS, Where
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.model.failures import is_exit
from kvtwist.client.queues.model.layout import CLAIM, Entry
from kvtwist.client.queues.model.lifecycle import Event, State, after_crash
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.source import INDEX_SECONDS, Source
from kvtwist.client.recipes.acquisition import Acquisition, unheard, unique_name
from kvtwist.client.recipes.outages import (
    persist,
)
from kvtwist.errors import (
    ConditionsFailed,
    KvtwistError,
    LockLost,
    QueueEmpty,
)
from kvtwist.runtime.waiting import shielded

CLAIM_TTL_SECONDS: Final = 30.0
SCAN_SECONDS_MAX: Final = 0.25
"""The removal of a job waits at most so long for the scan that finds the next one."""


class Taking(Acquisition[Job]):
    """`kvtwist.client.Queue.take`."""

    def __init__(
        self, source: Source, ttl_seconds: float, wait_seconds: float, on_lost: Callable[[], None]
    ) -> None:
        super().__init__("take()")
        self._source = source
        self._ttl_seconds = ttl_seconds
        self._wait_seconds = wait_seconds
        self._on_lost = on_lost
        self._attempt: Attempt | None = None
        self._taking: Deferred[None] = succeed(None)

    def take(self) -> Deferred[Job]:
        def ended(result: Any) -> Any:
            taking.callback(None)
            return result

        work, taking = super().take(), Deferred[None]()
        self._taking = taking
        return work.addBoth(ended)

    def finish(self) -> Deferred[None]:
        if self._attempt is None:
            return succeed(None)
        if (error := self._attempt.ignored_error()) is not None:
            return self._abandon(error)
        return self._attempt.end(Event.RETURN, limit_seconds=self._source.kv.limit_seconds)

    def abandon(self, error: BaseException) -> Deferred[None]:
        """After a stop at the last moment, the claim may still be on its way."""
        return shielded(self._taking).addCallback(lambda _: self._abandon(error))

    def _abandon(self, error: BaseException) -> Deferred[None]:
        """An outage does not hold up the exception: the write goes on behind it."""
        attempt, kv = self._attempt, self._source.kv
        if attempt is None:
            return succeed(None)
        seconds = STOP_SECONDS if is_exit(error) else kv.timeout_seconds
        return wait_at_most(kv, seconds, attempt.end(attempt.event_of(error), error))

    def _loss(self) -> LockLost:
        return super()._loss() if self._attempt is None else self._attempt.claim.loss()

    async def _take(self) -> Job:
        source, is_patient = self._source, self._wait_seconds >= PATIENT_SECONDS
        end_seconds = source.kv.seconds() + self._wait_seconds
        attempt = self._attempt = await persist(
            source.kv,
            lambda: next_job(source, self._ttl_seconds, end_seconds, is_patient),
            end_seconds,
        )
        attempt.begin()
        if self._on_lost is not unheard:
            attempt.listen(self._on_lost)
        return Job(attempt)

    async def _give_back(self, held: Job) -> None:
        await held.give_back()


async def next_job(
    source: Source, ttl_seconds: float, end_seconds: float, is_patient: bool
) -> Attempt:
    """:raises QueueEmpty: at *end_seconds*."""
    while entry := await find_job(source, end_seconds, is_patient):
        if attempt := await try_job(source, entry, ttl_seconds, None):
            return attempt
    raise QueueEmpty(f"{source.what} has no free job")


async def find_job(source: Source, end_seconds: float, is_patient: bool) -> Entry | None:
    """A job for `try_job`; ``None`` if none is free at *end_seconds*."""
    kv, running = source.kv, running_jobs(source.kv, source.policy)
    where = Where(kv, source.layout, source.known.clock)
    while True:
        await running.wait_while_isolating(kv)
        source.register()
        until_seconds = min(end_seconds, kv.seconds() + INDEX_SECONDS)
        entry = await source.known.finder.find(where, until_seconds, is_patient)
        if entry is not None or until_seconds == end_seconds:
            return entry


async def next_job_after(finished: Attempt, ttl_seconds: float) -> Attempt | None:
    """Under a backlog, claim the next job in one log entry with the removal of *finished*.

    Whatever comes of it, the caller must end *finished*. That does nothing if it has left.
    """
    source, kv = finished.source, finished.source.kv
    finder, where = source.known.finder, Where(kv, source.layout, source.known.clock)
    is_plain = finished.state is State.RUNNING and finished.claim.seconds_left
    if not is_plain or running_jobs(kv, source.policy).is_isolating(kv):
        return None
    source.register()
    finding = finder.find_at_once(where).addTimeout(SCAN_SECONDS_MAX, kv.reactor)
    with suppress(TimedOut, KvtwistError):
        if entry := await finding:
            return await try_job(source, entry, ttl_seconds, finished)
    return None


async def try_job(
    source: Source, entry: Entry, ttl_seconds: float, finished: Attempt | None
) -> Attempt | None:
    """Claim a job that the finder has offered, in one log entry with the removal of *finished*."""
    kv, finder, running = source.kv, source.known.finder, running_jobs(source.kv, source.policy)
    metadata, attempt, is_claimed = _settled(source, entry), None, None
    try:
        if running.is_isolating(kv):
            return None
        if source.policy_of(metadata).is_spent(metadata):  # its last worker has died
            dead_lettering = source.layout.dead_letter(entry.sort_key, metadata)
            await kv.batch(*dead_lettering, when=_unchanged(source, entry))
            reason = metadata.error or "its attempts are used up"
            kv.links.log.error(source.name_job(entry.sort_key), f"becomes a dead letter: {reason}")
        else:
            attempt = await _claim(source, entry, metadata, ttl_seconds, finished)
        is_claimed = True
    except ConditionsFailed:
        # Another worker was faster, or the fence of *finished* has failed. After any other error,
        # ``None`` tells the finder that the job may still be free.
        is_claimed = False
    finally:
        finder.tried(kv, entry.sort_key, is_claimed)
    if attempt is not None:
        try:
            await running.prepare(kv, attempt)
        except CancelledError:
            # The job is claimed, but has not begun. An expired claim would look like a crash.
            await wait_at_most(kv, STOP_SECONDS, attempt.end(Event.STOP))
            raise
    return attempt


def _settled(source: Source, entry: Entry) -> JobMetadata:
    metadata = entry.read_metadata()
    is_running = metadata.is_running and metadata.attempt == entry.attempts
    if is_running and metadata.worker in source.known.finder.unanswered:
        return metadata.released()
    return after_crash(metadata, entry.attempts, source.policy_of(metadata), source.seconds())


def _unchanged(source: Source, entry: Entry) -> list[Condition]:
    """A claim that *entry* has is a delay that is over, or holds no job. It may expire any time,
    and a new one changes the job's key, unless its worker writes it again."""
    assert entry.job is not None
    when = [Condition(entry.job.key, entry.job.version)]
    return when if entry.claim else [*when, Condition(source.layout.key(entry.sort_key, CLAIM), 0)]


async def _claim(
    source: Source, entry: Entry, before: JobMetadata, ttl_seconds: float, finished: Attempt | None
) -> Attempt | None:
    """Returns ``None`` if the job cannot be run, and has left the queue.

    :raises ConditionsFailed: when another worker was faster.
    """
    running = running_jobs(source.kv, source.policy)
    is_alone = source.policy_of(before).is_strict or running.would_be_alone(before, finished)
    metadata = before.begun(unique_name().decode(), is_alone, source.seconds())
    attempt = Attempt(source, entry.sort_key, metadata)
    if source.first_write is not None and not (before.worker or before.attempt):
        attempt.first_put = source.first_write(attempt.id)
    running.add(attempt)
    try:
        await ClaimRequest(attempt, _unchanged(source, entry), before, ttl_seconds, finished).send()
    finally:
        if attempt.state is State.CLAIMING:
            attempt.fire(Event.GIVE_UP)
    return attempt if attempt.state is State.CLAIMED else None
