"""A job that a worker has claimed, and the three ways in which it leaves: done, back, or dead.

Each is one write on condition of the claim. A job is claimed only while it exists, and `Job.done`
deletes it. So of all attempts, only one commits its operations.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred

from kvtwist.api.operations import (
    TTL_SECONDS_MAX,
    Condition,
    Delete,
    Duration,
    Operation,
    checked_list,
    checked_seconds,
)
from kvtwist.api.records import TransactionResult
from kvtwist.core.backoff import backoff
from kvtwist.errors import NotDone, OutcomeUnknown
from kvtwist.recipes.context import Context
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.queues.finder import Finder
from kvtwist.recipes.queues.layout import Layout, id_of, place_of
from kvtwist.recipes.renewal import GIVEN_BACK

PAUSE_SECONDS: Final = 1.0
PAUSE_SECONDS_MAX: Final = 60.0
"""A job that fails twice is delayed, twice as long each time."""


class Source(NamedTuple):
    """A queue, as its jobs need it."""

    context: Context
    layout: Layout
    finder: Finder
    attempts_max: float
    what: str

    def new_place(self, job_id: bytes, delay_seconds: float) -> bytes:
        return place_of(self.finder.stamp_us(self.context) + int(delay_seconds * 1e6), job_id)

    def bury(self, place: bytes) -> list[Operation]:
        """Make a job a dead letter."""
        grave = self.new_place(id_of(place), 0)
        return [*self.layout.leave(place), *self.layout.dead.enter(grave, 0, 0)]

    def commit(
        self,
        own: Sequence[Operation],
        operations: Sequence[Operation],
        when: Iterable[Condition],
        held: HeldLock | None,
    ) -> Deferred[tuple[Any, ...]]:
        """Returns the results of the caller's *operations*."""
        store, conditions = self.context.store, checked_list("when", when)
        send = store.transaction if operations or conditions else store.batch
        sent = send(*operations, *own, when=conditions, held=held)
        return sent.addCallback(lambda results: results[: len(operations)])


class ClaimedJob(HeldLock):
    """What the jobs of all clients have. As ``held=`` it fences a write with the claim.

    :ivar id: as returned by ``put``, and the same in all attempts.
    :ivar attempt: 1 the first time.
    """

    def __init__(self, claim: HeldLock, job_id: str, value: bytes, attempt: int) -> None:
        super().__init__(claim)
        self.id = job_id
        self.value = value
        self.attempt = attempt


class Job(ClaimedJob):
    """A job of a queue, which no other worker has for now."""

    def __init__(
        self, claim: HeldLock, source: Source, place: bytes, value: bytes, attempt: int
    ) -> None:
        super().__init__(claim, id_of(place).decode(), value, attempt)
        self._source = source
        self._place = place
        self._was_called = self._has_left = False

    def done(
        self, *operations: Operation, when: Iterable[Condition] = ()
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """Remove the job, in one transaction with *operations*. Returns their results.

        :raises LockLost: when the claim is lost. This call has changed nothing then.
        """
        self._check_open()
        layout = self._source.layout
        own = [*layout.leave(self._place), Delete(layout.data(self._place))]
        return self._leave(self._source.commit(own, operations, when, self), "it is done")

    def retry(self, delay_seconds: Duration = 0) -> Deferred[None]:
        """Put the job at the end of the queue. After its last one it becomes a dead letter."""
        self._check_open()
        source, place, seconds = self._source, self._place, checked_delay(delay_seconds)
        later = source.new_place(id_of(place), seconds)
        own = [*source.layout.leave(place), *source.layout.enter(later, self.attempt, seconds)]
        if self.attempt >= source.attempts_max:
            own = source.bury(place)
        return self._leave(source.commit(own, (), (), self), GIVEN_BACK).addCallback(lambda _: None)

    async def give_back(self) -> None:
        """`retry`, unless the job has left. If that fails, it comes back when its claim expires."""
        seconds = backoff(max(0, self.attempt - 2), PAUSE_SECONDS, PAUSE_SECONDS_MAX)
        try:
            if not self._has_left:
                with suppress(NotDone, OutcomeUnknown):
                    await self.retry(seconds if self.attempt > 1 else 0)
        finally:
            self._renewal.stop()

    def _give_back(self) -> Deferred[None]:
        return Deferred.fromCoroutine(self.give_back())

    async def _finish(self) -> None:
        if self._was_called:  # if that has failed, a plain `done` would drop the job's effects
            await self.give_back()
            return
        try:
            await self.done()
        finally:
            self._renewal.stop()

    def _check_open(self) -> None:
        if self._has_left:
            raise RuntimeError(f"the job {self.id} is done or given back already")
        self._was_called = True

    def _leave(self, writing: Deferred[tuple[Any, ...]], reason: str) -> Deferred[tuple[Any, ...]]:
        def left(results: tuple[Any, ...]) -> tuple[Any, ...]:
            self._has_left = True
            return results

        return Deferred.fromCoroutine(self._renewal.end_with(writing, reason)).addCallback(left)


def checked_delay(delay_seconds: Duration) -> float:
    """A negative one is what is left of a time that has passed."""
    seconds = checked_seconds("delay_seconds", delay_seconds)
    if seconds > TTL_SECONDS_MAX:
        raise ValueError(f"delay_seconds is at most {TTL_SECONDS_MAX:,}, not {seconds}")
    return max(0.0, seconds)
