"""The loop of ``repeat``, for all three clients. It goes by the cluster's clock."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred

from kvtwist.api.operations import Condition, Enqueue, Operation, Put, checked_bytes
from kvtwist.errors import ConditionsFailed, InvalidValue, KvtwistError, Refused, Unavailable
from kvtwist.recipes.outages import RETRY_SECONDS_MAX
from kvtwist.recipes.queues.enqueue import commit_jobs
from kvtwist.recipes.queues.finding.clock import STEP_SECONDS
from kvtwist.recipes.queues.model.layout import stored
from kvtwist.recipes.queues.scheduling.plan import Plan, Progress, plan, read_progress
from kvtwist.recipes.queues.scheduling.times import (
    Schedule,
    Times,
    checked_name,
    checked_schedule,
    job_id,
)
from kvtwist.recipes.queues.source import Source

PAUSE_SECONDS_MIN: Final = 0.005
PAUSE_SECONDS_MAX: Final = 30.0
"""A clock can step, and the key can be removed. So a scheduler looks at least so often."""
PAUSE_PART: Final = 0.9
"""Of the time to the next job, because this machine's timers may be slow."""


class Series(NamedTuple):
    """The checked arguments of ``repeat``."""

    name: str
    times: Times
    value: bytes


def checked_series(name: str, schedule: Schedule, value: bytes | str) -> Series:
    return Series(checked_name(name), checked_schedule(schedule), checked_bytes("value", value))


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
        with suppress(CancelledError):
            while not self._is_stopped:
                await kv.links.pause(seconds)
                try:
                    seconds = await self._step()
                except ConditionsFailed:
                    seconds = 0.0  # another process was faster
                except KvtwistError as error:
                    if isinstance(error, Refused | InvalidValue) or not kv.links.may_recover(0):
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
            self._started = (self._started if progress else None) or latest
        elif progress is None:  # a wrong start would stay in the key
            raise Unavailable("the clocks of its nodes disagree")
        started = self._started or earliest
        arguments = self._series.times, progress, started, earliest, self._is_first
        await self._call(lambda: plans.append(plan(*arguments)))
        (step,) = plans
        if step.progress != progress:
            await self._commit(step.progress, step.due, record.version if record else 0)
        self._is_first = False
        if (step.progress.last - latest).total_seconds() > STEP_SECONDS:
            advice = "If the nodes' clocks were wrong, reset it with kvcli queue unschedule"
            self._log_wait(f"its last time, {step.progress.last}, which is in the future. {advice}")
        elif self._is_waiting:
            self._is_waiting = False
            source.kv.links.log.report(self._what, "runs again")
        seconds = PAUSE_PART * (step.wake - self._now()[0]).total_seconds()
        return min(seconds + PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX) if seconds > 0 else 0.0

    async def _commit(self, progress: Progress, due: datetime | None, version: int) -> None:
        source, (name, _, value) = self._source, self._series
        operations: list[Operation] = [Put(self._key, progress.encoded())]
        if due is not None:
            id = stored(job_id(name, due))
            operations.append(Enqueue(source.whole, value, id, 0.0, _commit=commit_jobs))
        await commit_jobs(source.kv, "batch", operations, [Condition(self._key, version)], None)

    def _now(self) -> tuple[datetime, datetime]:
        """Return the earliest and the latest time that it can be."""
        source = self._source
        low, high = source.known.clock.bounds(source.kv) or (source.seconds(),) * 2
        return datetime.fromtimestamp(low, UTC), datetime.fromtimestamp(high, UTC)

    def _log_wait(self, reason: str) -> None:
        if not self._is_waiting:
            self._is_waiting = True
            self._source.kv.links.log.report(self._what, f"waits for {reason}")
