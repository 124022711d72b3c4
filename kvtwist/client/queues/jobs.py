"""A claimed job, as its program has it. The state is in `claiming.attempt`."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import cached_property
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.client.operations import (
    Condition,
    Duration,
    Operation,
    Put,
    checked_bytes,
    checked_seconds,
)
from kvtwist.client.queues.claiming.attempt import Attempt, wait_at_most
from kvtwist.client.queues.claiming.job_writes import Removal
from kvtwist.client.queues.claiming.progress import PROGRESS_CHARACTERS_MAX
from kvtwist.client.queues.enqueue import checked_commit
from kvtwist.client.queues.inspection import YEAR_10000_SECONDS
from kvtwist.client.queues.model.failures import ERROR_CHARACTERS_MAX
from kvtwist.client.queues.model.layout import due_seconds, id_of
from kvtwist.client.queues.model.lifecycle import Event
from kvtwist.client.queues.model.policy import checked_delay
from kvtwist.client.queues.scheduling.times import time_of_job
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.records import TransactionResult

RESULT_TTL_SECONDS: Final = 86_400.0


class ClaimedJob(HeldLock):
    """What the jobs of all clients have. As ``held=`` it fences a write: that fails once another
    worker has claimed the job.

    :ivar id: as returned by ``put``, and the same in all attempts.
    :ivar attempt: 1 the first time.
    """

    def __init__(self, attempt: Attempt) -> None:
        super().__init__(attempt.claim)
        self.id = attempt.id
        self.value = attempt.value
        self.attempt = attempt.metadata.attempt
        self._attempt = attempt

    @cached_property
    def queue(self) -> str:
        """The name of the job's queue, with its client's prefix."""
        return self._attempt.source.whole.name.decode(errors="backslashreplace")

    @property
    def due_at(self) -> datetime:
        """When the job was due, in UTC.

        For a job of a schedule, this is its scheduled time, in every attempt. For any other job, it
        is the time from which this attempt could begin, as in `JobInfo`.
        """
        seconds = min(due_seconds(self._attempt.sort_key), YEAR_10000_SECONDS - 1)
        return time_of_job(self.id) or datetime.fromtimestamp(round(seconds, 3), UTC)

    def __repr__(self) -> str:
        return f"<Job {self.id!r}, attempt {self.attempt}, {len(self.value):,} bytes>"


class Job(ClaimedJob):
    """A claimed job, with its `id`, its `value` and its `attempt`, which counts from 1.

    No other worker has the job for now. It is a `HeldLock`, so it can fence writes as ``held=``.
    """

    def done(
        self,
        *operations: Operation,
        when: Iterable[Condition] = (),
        result: bytes | str | None = None,
        result_ttl_seconds: Duration = RESULT_TTL_SECONDS,
        wait_seconds: Duration | None = None,
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """Remove the job, apply `operations` and store `result`, all in one transaction.

        Returns the results of the operations. See docs/reference/queues.md#during-an-outage.

        :param when: a list of `Condition` objects that must hold before the first operation.
        :param result: what `Queue.wait` and `Queue.result` return for this job.
        :param result_ttl_seconds: how long the result is kept.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises OutcomeUnknown: if the job may have left the queue, through this call or otherwise.
        :raises ConditionsFailed: if a condition is false. Nothing is changed.
        """
        self._called()
        attempt, put = self._attempt, None
        conditions = checked_commit("transaction", operations, when, "done")
        if result is not None:
            if not checked_delay(result_ttl_seconds, "result_ttl_seconds"):
                raise ValueError(f"result_ttl_seconds is more than 0, not {result_ttl_seconds}")
            key = attempt.source.layout.result(id_of(attempt.sort_key))
            put = Put(key, checked_bytes("result", result), result_ttl_seconds)
        return attempt.done(Removal(operations, conditions, put), self._limit(wait_seconds))

    def retry(
        self, delay_seconds: Duration = 0, *, wait_seconds: Duration | None = None
    ) -> Deferred[None]:
        """Count this attempt as failed, and put the job at the end of the queue.

        If this was the last attempt, the job becomes a dead letter.

        :param delay_seconds: no worker gets the job before this delay has passed.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._put_back(Event.RETRY, delay_seconds, wait_seconds)

    def release(
        self, delay_seconds: Duration = 0, *, wait_seconds: Duration | None = None
    ) -> Deferred[None]:
        """Put the job at the end of the queue, without counting this attempt.

        :param delay_seconds: no worker gets the job before this delay has passed.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._put_back(Event.RELEASE, delay_seconds, wait_seconds)

    def fail(
        self, error: BaseException | str, *, wait_seconds: Duration | None = None
    ) -> Deferred[None]:
        """Make the job a dead letter at once, however many attempts it has left.

        :param error: an exception, which is stored with its traceback, or a text.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        self._called()
        if not isinstance(error, BaseException | str):
            raise TypeError(f"fail takes an exception or a str, not {type(error).__name__}")
        cause = (
            error[:ERROR_CHARACTERS_MAX] or "its worker has called fail"
            if isinstance(error, str)
            else error
        )
        return self._attempt.fail(cause, self._limit(wait_seconds))

    def progress(self, text: str) -> Deferred[None]:
        """Report `text`, which `Queue.show` has as ``progress`` while this attempt runs.

        Call it as often as you like: the latest text is stored at most once a second, and cut to
        1,000 characters. An outage delays the call by up to a second, and is no error.

        :raises LockLost: once the client knows that the job is cancelled, or no longer its own.
        """
        if not isinstance(text, str):
            raise TypeError(f"the progress is a str, not {type(text).__name__}")
        return self._attempt.progress(text[:PROGRESS_CHARACTERS_MAX])

    async def give_back(self) -> None:
        """Count this attempt as failed, and run the job again after the queue's backoff.

        After its last attempt, the job becomes a dead letter. This does nothing if you have already
        finished the job.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        await self._give_back()

    def _give_back(self) -> Deferred[None]:
        kv = self._attempt.source.kv
        ending = self._attempt.end(Event.FAILURE, "it was given back")
        return wait_at_most(kv, kv.timeout_seconds, ending)

    def _put_back(
        self, event: Event, delay_seconds: Duration, wait_seconds: Duration | None
    ) -> Deferred[None]:
        self._called()
        seconds = checked_delay(delay_seconds)
        return self._attempt.put_back(event, seconds, self._limit(wait_seconds))

    def _called(self) -> None:
        """Keep the job from being removed if a call raises, or is never awaited."""
        self._attempt.fire(Event.CALL)

    def _limit(self, wait_seconds: Duration | None) -> float:
        kv = self._attempt.source.kv
        if wait_seconds is None:
            return kv.limit_seconds
        return max(0.0, checked_seconds("wait_seconds", wait_seconds)) or kv.timeout_seconds
