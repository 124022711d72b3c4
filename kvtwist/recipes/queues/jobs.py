"""A job that a worker has claimed, and the ways in which it leaves: done, back, or dead.

Each is one write on condition that nobody has claimed the job since. A job is claimed only while it
exists, and `Job.done` deletes it. So of all attempts, only one commits its operations, and each of
these writes can be repeated until the cluster answers.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from itertools import count
from math import inf
from typing import Any, Final, TypeAlias

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.python.failure import Failure

from kvtwist.api.operations import Condition, Delete, Duration, Get, Operation, Put
from kvtwist.api.records import TransactionResult
from kvtwist.core.backoff import backoff
from kvtwist.errors import ConditionsFailed, DiskFull, KvtwistError, LockLost, OutcomeUnknown
from kvtwist.recipes.acquisition import shielded
from kvtwist.recipes.context import OUTAGES, RETRY_SECONDS, RETRY_SECONDS_MAX, Context
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.queues.claims import Claim
from kvtwist.recipes.queues.company import Seat, company_of
from kvtwist.recipes.queues.enqueue import Commit, checked_commit
from kvtwist.recipes.queues.layout import JOB, NOTE, id_of, shown
from kvtwist.recipes.queues.notes import LOST, Note, error_text, read_note
from kvtwist.recipes.queues.policy import checked_delay
from kvtwist.recipes.queues.source import Source
from kvtwist.recipes.renewal import GIVEN_BACK

STORE_TROUBLE: Final = (*OUTAGES, DiskFull)
TROUBLE_PAUSE_SECONDS: Final = 5.0
"""A job that has raised one of those comes back after this time."""
WRITE_SECONDS: Final = 60.0
"""The least timeout of a write that ends a job. Within one call the client learns its outcome."""
STOP_SECONDS: Final = 1.5
"""A stop waits so long for the release of a job, which then goes on without it."""

_Writes: TypeAlias = Callable[[], Coroutine[Any, Any, Sequence[Put | Delete]]]


class ClaimedJob(HeldLock):
    """What the jobs of all clients have. As ``held=`` it fences a write: that fails once another
    worker has claimed the job.

    :ivar id: as returned by ``put``, and the same in all attempts.
    :ivar attempt: 1 the first time.
    """

    def __init__(self, claim: Claim | HeldLock, job_id: str, value: bytes, attempt: int) -> None:
        super().__init__(claim)
        self.id = job_id
        self.value = value
        self.attempt = attempt

    def __repr__(self) -> str:
        return f"<Job {self.id!r}, attempt {self.attempt}, {len(self.value):,} bytes>"


class Job(ClaimedJob):
    """A job of a queue, which no other worker has for now."""

    def __init__(
        self, claim: Claim, source: Source, place: bytes, value: bytes, note: Note, seat: Seat
    ) -> None:
        super().__init__(claim, shown(id_of(place)), value, note.attempt)
        self._claim = claim
        self._source = source
        self._place = place
        self._note = note
        self._seat = seat
        self._layout = source.layout  # where it is now
        self._was_called = self._has_left = False
        self._writes = 0
        self._failure: KvtwistError | None = None  # of its last write
        self._on_lost: Callable[[], None] = lambda: None

    def done(
        self, *operations: Operation, when: Iterable[Condition] = ()
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """Remove the job, in one transaction with *operations*. Returns their results. It waits for
        the end of an outage.

        :raises LockLost: when another worker has claimed the job. This call has changed nothing.
        :raises OutcomeUnknown: when the job has left, but perhaps not by this call.
        """

        async def remove() -> Sequence[Delete]:
            return self._layout.remove(self._place)

        self._check_open()
        conditions = checked_commit("transaction", operations, when, "done")
        return Deferred.fromCoroutine(self._leave(remove, "it is done", operations, conditions))

    def retry(self, delay_seconds: Duration = 0) -> Deferred[None]:
        """Count a failure, and put the job at the end of the queue. After its last attempt it
        becomes a dead letter."""
        self._check_open()
        note, _ = self._failed("its worker has called retry")
        return Deferred.fromCoroutine(self._put_back(note, checked_delay(delay_seconds)))

    def release(self, delay_seconds: Duration = 0) -> Deferred[None]:
        """Put the job at the end of the queue, as if this attempt had not begun."""
        self._check_open()
        seconds = checked_delay(delay_seconds)
        return Deferred.fromCoroutine(self._put_back(self._note.released(), seconds))

    async def give_back(self) -> None:
        """`retry` after the queue's backoff, unless the job has left."""
        self._was_called = True
        await self._ending(lambda: self._put_back(*self._failed("it was given back")))

    def _give_back(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.give_back())

    def _finish(self) -> Deferred[None]:
        """The block has ended without an exception."""
        if (error := self._unfinished()) is not None:
            return self._abandon(error)
        if self._has_left:
            return succeed(None)
        return shielded(self.done().addBoth(self._ended).addCallback(lambda _: None))

    def _unfinished(self) -> Exception | None:
        """After a call that has not ended the job, a plain `done` would drop the job's effects."""
        if self._has_left or not self._was_called:
            return None
        return self._failure or RuntimeError(
            "done, retry or release has raised, or was not awaited"
        )

    def _abandon(self, error: BaseException) -> Deferred[None]:
        """The block has ended with *error*. A stop does not wait for the end of an outage."""
        context, note = self._source.context, self._note.released()
        if isinstance(error, CancelledError) or not isinstance(error, Exception):
            return bounded(context, self._ending(lambda: self._put_back(note, 0)))
        return self._ending(lambda: self._put_back(*self._after(error)))

    def _after(self, error: BaseException) -> tuple[Note, float]:
        """The note after this error, and the pause."""
        is_lost = isinstance(error, LockLost) and error.is_outage
        if is_lost or isinstance(error, STORE_TROUBLE):
            note = self._note.released().with_error(error_text(error), self._source.seconds())
            return note, TROUBLE_PAUSE_SECONDS
        return self._failed(error_text(error))

    def _failed(self, error: str) -> tuple[Note, float]:
        note = self._note.failed().with_error(error, self._source.seconds())
        return note, self._source.policy.pause_seconds(note)

    def _fate(self, error: BaseException) -> str:
        note, seconds = self._after(error)
        if self._has_left:
            return "had left the queue before"
        if self._claim.is_overtaken:
            return "was no longer this worker's"
        is_spent = self._source.policy.is_spent(note)
        return "becomes a dead letter" if is_spent else f"comes back in {seconds:g} s"

    def _ending(self, leave: Callable[[], Coroutine[Any, Any, None]]) -> Deferred[None]:
        """The last try, which goes on when it is cancelled. If it fails, the claim expires."""
        company_of(self._source.context).leave(self._seat)
        if self._has_left:
            return succeed(None)
        leaving = Deferred.fromCoroutine(leave()).addBoth(self._ended)
        return shielded(leaving.addErrback(_ignored, KvtwistError))

    def _ended(self, result: Any, reason: str = GIVEN_BACK) -> Any:
        company_of(self._source.context).leave(self._seat)
        self._claim.end(reason)
        return result

    def _check_open(self) -> None:
        if self._has_left:
            raise RuntimeError(f"the job {self.id!r} is done or given back already")
        self._was_called = True

    def _listen(self, on_lost: Callable[[], None]) -> None:
        """A loss does not concern a job that is leaving, unless that fails."""
        self._on_lost = on_lost
        self._claim.when_lost().addCallback(lambda _: self._tell_loss())

    def _tell_loss(self) -> None:
        if self._claim.why_over and not self._writes and not self._has_left:
            on_lost, self._on_lost = self._on_lost, lambda: None
            on_lost()

    async def _mark(self) -> None:
        self._note = self._note._replace(is_alone=self._seat.is_alone)
        put = Put(self._layout.key(self._place, NOTE), self._note.encoded())
        writing = self._source.context.store.batch(put, when=[self._claim.fence])
        writing.addErrback(_ignored, KvtwistError)
        if not self._writes:  # its transaction may be in doubt, and must not hold up a neighbour
            await writing

    async def _put_back(self, note: Note, seconds: float) -> None:
        source, place = self._source, self._place

        async def move() -> Sequence[Put | Delete]:
            if source.policy.is_spent(note):
                return self._layout.bury(place, note)
            await source.read_clock(seconds > 0)
            later = source.new_place(id_of(place), seconds)
            return [*self._layout.leave(place), *source.layout.enter(later, note, seconds)]

        await self._leave(move, GIVEN_BACK)

    async def _leave(
        self,
        writes: _Writes,
        reason: str,
        operations: Sequence[Operation] = (),
        when: Sequence[Condition] = (),
    ) -> tuple[Any, ...]:
        self._writes += 1
        try:
            results = await self._commit(writes, operations, when)
            self._has_left = True
            self._ended(None, reason)
            return results
        except KvtwistError as error:
            self._failure = error
            raise
        finally:
            self._writes -= 1
            self._tell_loss()

    async def _commit(
        self, writes: _Writes, operations: Sequence[Operation], when: Sequence[Condition]
    ) -> tuple[Any, ...]:
        source, claim, is_unknown = self._source, self._claim, False
        seconds = max(WRITE_SECONDS, source.context.timeout_seconds)
        store = source.context.store.with_timeout(seconds)
        context = replace(source.context, store=store, timeout_seconds=seconds)
        what = f"the job {self.id!r} of {source.what}"
        failed: ConditionsFailed | None = None
        for attempt in count():
            try:
                if failed is not None and not await self._follow_into_grave():
                    break
                failed = None
                own, fenced = await writes(), [claim.fence, *when]
                commit = Commit(context, source.root, source.queues, operations, fenced, own=own)
                return await commit.send("transaction" if operations or when else "batch")
            except ConditionsFailed as error:
                if error.failures[0].key != claim.fence.key:
                    raise
                failed = error
            except STORE_TROUBLE as error:
                is_unknown = is_unknown or isinstance(error, OutcomeUnknown)
                if not context.connections.may_recover(inf):
                    if is_unknown:
                        raise OutcomeUnknown(f"{what} may or may not have left: {error}") from error
                    raise
                await context.pause_up_to(backoff(attempt, RETRY_SECONDS, RETRY_SECONDS_MAX))
        assert failed is not None
        loss = claim.overtaken(failed)
        if is_unknown and not failed.version:
            raise OutcomeUnknown(f"{what} has left, perhaps by this call, whose answer was lost")
        raise loss

    async def _follow_into_grave(self) -> bool:
        """Whether a rival has buried the job because it took this attempt for a crash."""
        dead = self._layout.dead
        if self._layout == dead:
            return False
        key, store = dead.key(self._place, JOB), self._source.context.store
        job, record = await store.batch(Get(key), Get(dead.key(self._place, NOTE)))
        note = read_note(record.value if record else b"")
        if (
            job is None
            or job.value != b"0"
            or (note.worker, note.error) != (self._note.worker, LOST)
        ):
            return False
        self._claim.end(self._claim.tell() or GIVEN_BACK)
        self._layout, self._claim.fence = dead, Condition(key, job.version)
        return True


def bounded(context: Context, stopping: Deferred[None]) -> Deferred[None]:
    return stopping.addTimeout(STOP_SECONDS, context.reactor).addErrback(_ignored, TimedOut)


def _ignored(failure: Failure, kind: type[Exception]) -> None:
    failure.trap(kind)
