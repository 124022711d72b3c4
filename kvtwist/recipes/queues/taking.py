"""Claims a free job."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed

from kvtwist.api.operations import Condition, Delete, Get, Put
from kvtwist.errors import (
    ConditionsFailed,
    KvtwistError,
    LockLost,
    OutcomeUnknown,
    QueueEmpty,
    TooLarge,
    Unavailable,
)
from kvtwist.recipes.acquisition import Acquisition, shielded, unheard, unique_name
from kvtwist.recipes.queues.claims import Claim
from kvtwist.recipes.queues.company import Seat, company_of
from kvtwist.recipes.queues.finder import PATIENT_SECONDS, Where
from kvtwist.recipes.queues.jobs import Job, bounded
from kvtwist.recipes.queues.layout import CLAIM, JOB, Entry, id_of, shown
from kvtwist.recipes.queues.notes import Note
from kvtwist.recipes.queues.policy import SUSPECT_LOST
from kvtwist.recipes.queues.source import INDEX_SECONDS, Source
from kvtwist.recipes.renewal import is_in_time

CLAIM_TTL_SECONDS: Final = 30.0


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
        self._taking: Deferred[None] = succeed(None)

    def take(self) -> Deferred[Job]:
        def ended(result: Any) -> Any:
            taking.callback(None)
            return result

        work, taking = super().take(), Deferred[None]()
        self._taking = taking
        return work.addBoth(ended)

    def finish(self) -> Deferred[None]:
        return succeed(None) if self._held is None else self._held._finish()

    def abandon(self, error: BaseException) -> Deferred[None]:
        """After a stop at the last moment, the claim may still be on its way."""
        return shielded(self._taking).addCallback(
            lambda _: None if self._held is None else self._held._abandon(error)
        )

    def _loss(self) -> LockLost:
        claim = self._held and self._held._claim
        return claim._loss(claim.why_over) if claim else super()._loss()

    async def _take(self) -> Job:
        source, is_patient = self._source, self._wait_seconds >= PATIENT_SECONDS
        end_seconds = source.context.seconds() + self._wait_seconds
        job = await source.context.persist(
            lambda: next_job(source, self._ttl_seconds, end_seconds, is_patient), end_seconds
        )
        if self._on_lost is not unheard:
            job._listen(self._on_lost)
        return job

    async def _give_back(self, held: Job) -> None:
        await held.give_back()


async def next_job(source: Source, ttl_seconds: float, end_seconds: float, is_patient: bool) -> Job:
    """:raises QueueEmpty: at *end_seconds*."""
    context, finder, company = source.context, source.known.finder, company_of(source.context)
    where = Where(context, source.layout, source.known.clock)
    with company.seeking():
        while True:
            await company.wait_until_open(context)
            source.register()
            until_seconds = min(end_seconds, context.seconds() + INDEX_SECONDS)
            entry = await finder.find(where, until_seconds, is_patient)
            if entry is None:
                if until_seconds == end_seconds:
                    raise QueueEmpty(f"{source.what} has no free job")
            elif not company.is_open(context):
                finder.tried(context, entry.place, None)
            elif job := await _try(source, entry, ttl_seconds):
                return job


async def _try(source: Source, entry: Entry, ttl_seconds: float) -> Job | None:
    context, finder, company = source.context, source.known.finder, company_of(source.context)
    note = _settled(source, entry)
    is_spent = source.policy.is_spent(note)
    seat = company.sit_down(note.lost >= SUSPECT_LOST and not is_spent)
    job, is_claimed = None, None
    try:
        if is_spent:  # its last worker has died
            burying = source.layout.bury(entry.place, note)
            await context.store.batch(*burying, when=_unchanged(source, entry))
        else:
            job = await _claim(source, entry, note, seat, ttl_seconds)
        is_claimed = True
    except ConditionsFailed:
        is_claimed = False
    finally:
        if job is None:
            company.leave(seat)
        finder.tried(context, entry.place, is_claimed)
    if job is not None:
        seat.mark = job._mark
        try:
            await company.begin(context, seat, note.lost - SUSPECT_LOST)
        except CancelledError as error:
            await job._abandon(error)
            raise
    return job


def _settled(source: Source, entry: Entry) -> Note:
    note = entry.read_note()
    is_running = note.is_running and note.attempt == entry.attempts
    if is_running and note.worker in source.known.finder.unanswered:
        return note.released()
    return note.settled(entry.attempts, source.seconds())


def _unchanged(source: Source, entry: Entry) -> list[Condition]:
    """A claim that *entry* has is a delay that is over, or holds no job. It may expire any time,
    and a new one changes the job's key, unless its worker writes it again."""
    assert entry.job is not None
    when = [Condition(entry.job.key, entry.job.version)]
    return when if entry.claim else [*when, Condition(source.layout.key(entry.place, CLAIM), 0)]


async def _claim(
    source: Source, entry: Entry, before: Note, seat: Seat, ttl_seconds: float
) -> Job | None:
    """Returns ``None`` if the job cannot be run, and has left the queue.

    :raises ConditionsFailed: when another worker was faster.
    """
    context, layout, place = source.context, source.layout, entry.place
    name, began, data = unique_name(), context.seconds(), layout.data(id_of(place))
    note = before.begun(name.decode(), seat.is_alone, source.seconds())
    claim = Put(layout.key(place, CLAIM), name, ttl_seconds)

    def fence(version: int) -> Condition:
        return Condition(layout.key(place, JOB), version)

    async def send(*more: Get) -> tuple[Any, ...]:
        writes = claim, *layout.enter(place, note), *more
        try:
            return await context.store.batch(*writes, when=_unchanged(source, entry))
        except OutcomeUnknown:
            source.known.finder.unanswered.append(note.worker)
            raise

    def undo(results: tuple[Any, ...]) -> Deferred[Any]:
        writes = Delete(claim.key), *layout.enter(place, before)
        return context.store.batch(*writes, when=[fence(results[1])])

    async def send_or_undo(*more: Get) -> tuple[Any, ...]:
        sending = Deferred.fromCoroutine(send(*more))
        try:
            return await shielded(sending, undo)
        except CancelledError:  # the program may exit next, and the claim would look like a crash
            await bounded(context, shielded(sending).addCallback(lambda _: None))
            raise

    try:
        results = await send_or_undo(Get(data))
        record = results[-1]
    except TooLarge:  # for a batch to read
        record = await context.read(data)
        results = await send_or_undo()
    if record is None:  # somebody has deleted its value
        await context.store.batch(*layout.leave(place), when=[fence(results[1])])
        return None
    if not is_in_time(context, began, ttl_seconds):
        source.known.finder.unanswered.append(note.worker)
        with suppress(KvtwistError):
            await undo(results)
        raise Unavailable(f"claiming a job of {source.what} took as long as its ttl_seconds")
    what = f"the job {shown(id_of(place))!r} of {source.what}"
    held = Claim(context, what, claim, results[0], fence(results[1]), began)
    return Job(held, source, place, record.value, note, seat)
