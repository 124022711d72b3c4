"""The loop of ``repeat``, for all three clients. It goes by the cluster's clock."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import Context
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from kvtwist.client.operations import Condition, Enqueue, Operation, Put, checked_bytes
from kvtwist.client.queues.enqueue import commit_jobs
from kvtwist.client.queues.finding.clock import STEP_SECONDS
from kvtwist.client.queues.inspection import located, version_of_value
from kvtwist.client.queues.model.layout import JOB, stored
from kvtwist.client.queues.scheduling.plan import Plan, Progress, plan, read_progress, skipping
from kvtwist.client.queues.scheduling.times import (
    Schedule,
    Times,
    checked_name,
    checked_schedule,
    job_id,
)
from kvtwist.client.queues.source import Source
from kvtwist.client.recipes.outages import RETRY_SECONDS_MAX, stops_waiting
from kvtwist.errors import ConditionsFailed, InvalidValue, KvtwistError, Refused, Unavailable

PAUSE_SECONDS_MIN: Final = 0.005
PAUSE_SECONDS_MAX: Final = 30.0
"""A clock can step, and the key can be removed. So a scheduler looks at least so often."""
PAUSE_PART: Final = 0.9
"""A scheduler sleeps for this part of the time to the next job, because this machine's timers may
be slow."""


class Series(NamedTuple):
    """The checked arguments of ``repeat``."""

    name: str
    times: Times
    value: bytes
    overlap: bool = True


def checked_series(
    name: str, schedule: Schedule, value: bytes | str, overlap: bool = True
) -> Series:
    if not isinstance(overlap, bool):
        raise TypeError(f"overlap is True or False, not {type(overlap).__name__}")
    return Series(
        checked_name(name), checked_schedule(schedule), checked_bytes("value", value), overlap
    )


async def finished_condition(source: Source, stored_id: bytes) -> Condition | None:
    """Return a condition that holds while a job stays gone or dead; ``None`` if it is neither."""
    if found := await located(source, stored_id):
        layout, sort_key = found.layout, found.entry.sort_key
        return Condition(layout.key(sort_key, JOB), None) if layout == layout.dead else None
    if await version_of_value(source, stored_id):  # the search can miss a job that keeps moving
        return None
    return Condition(source.layout.data(stored_id), 0)


class Scheduler:
    """Adds the jobs of one series.

    :param call: runs a function that calls the program's. A blocking client has a thread for it.
    """

    def __init__(
        self,
        source: Source,
        series: Series,
        call: Callable[[Callable[[], None]], Deferred[Any]] = maybeDeferred,
    ) -> None:
        self._source = source
        self._series = series
        self._call = call
        self._key = source.layout.schedule(series.name)
        self._what = f"the schedule {series.name!r} of {source.what}"
        self._started: datetime | None = None
        self._is_first = True
        self._is_waiting = self._is_stopped = False
        self._looping: Deferred[None] | None = None

    def run(self) -> Deferred[None]:
        """Run until `stop`, or until an error that no waiting mends. A cancellation is a stop."""
        self._looping = Deferred.fromCoroutine(self._loop())
        ended: Deferred[None] = Deferred(lambda _: self.stop())
        self._looping.chainDeferred(ended)
        return ended

    def stop(self) -> None:
        """End at once. A write in flight may still commit, which is harmless."""
        self._is_stopped = True  # the write of the index ignores its cancellation
        if self._looping is not None:
            self._looping.cancel()

    async def _loop(self) -> None:
        kv, seconds = self._source.kv, 0.0
        if warning := self._series.times.warning:
            kv.links.log.report(self._what, warning)
        with suppress(CancelledError):
            while not self._is_stopped:
                await kv.links.pause(seconds)
                try:
                    seconds = await self._step()
                except ConditionsFailed:
                    seconds = 0.0  # another process was faster
                except KvtwistError as error:
                    # Even an unknown outcome may be retried: each step reads the key again, and
                    # commits on its version. So no time gets two jobs (rule 1 of `plan`).
                    if isinstance(error, Refused | InvalidValue) or stops_waiting(kv):
                        raise
                    self._log_wait(f"the cluster: {error}")
                    seconds = kv.random() * RETRY_SECONDS_MAX

    async def _step(self) -> float:
        """Add the job that is due, if there is one. Returns the pause until the next step."""
        source, plans = self._source, list[Plan]()
        source.register()
        record = await source.kv.get(self._key)
        progress = None if record is None else read_progress(record.value)
        if record is not None and progress is None:
            text = f"the key of {self._what} is damaged: remove it with kvcli queue unschedule"
            raise InvalidValue(text, key=self._series.name, value=record.value)
        await source.read_clock(is_exact=True)
        earliest, latest = self._now()
        if (latest - earliest).total_seconds() <= STEP_SECONDS:
            # Only clocks that agree may fix the start. A key that was removed begins the series
            # anew.
            self._started = (self._started if progress else None) or latest
        elif progress is None:  # a wrong start would stay in the key
            raise Unavailable("the clocks of its nodes disagree")
        started = self._started or earliest
        arguments = self._series.times, progress, started, earliest, self._is_first
        await self._call(lambda: plans.append(plan(*arguments)))
        (step,) = plans
        if step.progress != progress:
            previous = progress.fired if progress else None
            await self._advance(step, previous, record.version if record else 0)
        # Not before the commit: if that fails, the next step must still describe the schedule.
        self._is_first = False
        if (step.progress.last - latest).total_seconds() > STEP_SECONDS:
            advice = "If the nodes' clocks were wrong, reset it with kvcli queue unschedule"
            self._log_wait(f"its last time, {step.progress.last}, which is in the future. {advice}")
        elif self._is_waiting:
            self._is_waiting = False
            source.kv.links.log.report(self._what, "runs again")
        seconds = PAUSE_PART * (step.wake - self._now()[0]).total_seconds()
        return min(seconds + PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX) if seconds > 0 else 0.0

    async def _advance(self, step: Plan, previous: datetime | None, version: int) -> None:
        """Commit *step*, but skip its time if its job must not overlap that of *previous*."""
        progress, due, when = step.progress, step.due, [Condition(self._key, version)]
        if due and previous and not self._series.overlap:
            id = stored(job_id(self._series.name, previous))
            if (finished := await finished_condition(self._source, id)) is None:
                progress, due = skipping(step, previous), None
            else:
                when.append(finished)
        await self._commit(progress, due, when)

    async def _commit(
        self, progress: Progress, due: datetime | None, when: list[Condition]
    ) -> None:
        source, (name, _, value, _) = self._source, self._series
        operations: list[Operation] = [Put(self._key, progress.encoded())]
        if due is not None:
            id = stored(job_id(name, due))
            is_once = source.policy.is_once
            operations.append(
                Enqueue(source.whole, value, id, 0.0, None, is_once, _commit=commit_jobs)
            )
        # Or all jobs would join the trace that was current at the start.
        await Context().run(commit_jobs, source.kv, "batch", operations, when, None)

    def _now(self) -> tuple[datetime, datetime]:
        """Return the earliest and the latest time that it can be."""
        source = self._source
        low, high = source.known.clock.bounds(source.kv)
        return datetime.fromtimestamp(low, UTC), datetime.fromtimestamp(high, UTC)

    def _log_wait(self, reason: str) -> None:
        if not self._is_waiting:
            self._is_waiting = True
            self._source.kv.links.log.report(self._what, f"waits for {reason}")
