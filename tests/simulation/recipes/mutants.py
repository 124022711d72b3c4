"""Bugs in the recipes that the simulator must find."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from datetime import UTC, datetime
from typing import Any

from twisted.internet.defer import Deferred, succeed

from kvtwist.client.operations import Condition, Enqueue, Fence
from kvtwist.client.queues import enqueue
from kvtwist.client.queues.claiming import attempt
from kvtwist.client.queues.claiming.claims import Claim
from kvtwist.client.queues.claiming.job_writes import JobWrites, Removal
from kvtwist.client.queues.finding import finder
from kvtwist.client.queues.finding.finder import Finder
from kvtwist.client.queues.finding.survey import Survey
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.model.layout import Entry
from kvtwist.client.queues.model.lifecycle import Event
from kvtwist.client.queues.model.policy import Policy
from kvtwist.client.queues.scheduling import scheduler
from kvtwist.client.queues.scheduling.scheduler import Scheduler
from kvtwist.client.queues.scheduling.times import checked_schedule
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working import taking, worker
from kvtwist.client.recipes import renewal, semaphores
from kvtwist.client.recipes.leases import Lease
from kvtwist.client.recipes.outages import pause_up_to
from kvtwist.client.recipes.registrations import Registering
from kvtwist.client.recipes.renewal import Renewal
from tests.simulation.planting import Mutants, Patch, instead

MUTANTS = Mutants()


@MUTANTS.add
def trusts_too_long(patch: Patch) -> None:
    """A holder counts on its key beyond the TTL."""
    patch.replace(renewal, "SAFE_PART", instead(1.5))


@MUTANTS.add
def permit_overwrites(patch: Patch) -> None:
    """A permit that was free in the scan is taken without a condition."""

    def put(store: Any, key: bytes, value: bytes, ttl_seconds: float, _: Any) -> Any:
        return store.put(key, value, ttl_seconds=ttl_seconds)

    patch.replace(semaphores, "add_key", instead(put))


@MUTANTS.add
def fence_ignores_version(patch: Patch) -> None:
    """A fenced write needs only that somebody has the lock."""
    patch.replace(renewal, "Fence", instead(lambda key, _: Fence(key, None)))


@MUTANTS.add
def new_value_is_a_loss(patch: Patch) -> None:
    """Fenced writes in flight do not know of `set_value`."""

    def set_value(self: Renewal, value: bytes) -> Any:
        return self._set_value(value)

    patch.replace(Renewal, "set_value", instead(set_value))


@MUTANTS.add
def short_delay(patch: Patch) -> None:
    """A delay ends a fifth too early."""

    def made(before: Any) -> Any:
        return lambda self, stored_id, seconds=0: before(self, stored_id, 0.8 * seconds)

    patch.replace(Source, "new_sort_key", made)


@MUTANTS.add
def due_by_own_clock(patch: Patch) -> None:
    """A worker judges by its own wall clock whether a job is due."""

    def made(before: Any) -> Any:
        def _judge(self: Survey, *arguments: Any) -> Any:
            self.clock = clock = copy(self.clock)
            clock.bounds = lambda context: (context.wall_seconds(),) * 2
            return before(self, *arguments)

        return _judge

    patch.replace(Survey, "_judge", made)


@MUTANTS.add
def delay_is_a_ttl(patch: Patch) -> None:
    """A job also waits for its empty claim to expire, which an outage postpones."""

    def made(before: Any) -> Any:
        return lambda self, now_seconds: before(self, now_seconds) or self.has_delay

    patch.replace(Entry, "waits", made)


@MUTANTS.add
def watch_begins_late(patch: Patch) -> None:
    """An idle worker watches from a moment later, and not from its scan."""

    def made(before: Any) -> Any:
        async def _take_turn(self: Finder, context: Any, layout: Any, seconds: float) -> None:
            await pause_up_to(context, 0.5)
            self._cursor = (await context.peek(layout.sort_keys, layout.sort_keys, 1)).cursor
            await before(self, context, layout, seconds)

        return _take_turn

    patch.replace(Finder, "_take_turn", made)


@MUTANTS.add
def turn_ignores_expiry(patch: Patch) -> None:
    """A worker asks for the next turn although an expired claim has freed a job."""

    def made(before: Any) -> Any:
        return lambda layout, changes: before(layout, [e for e in changes if e.kind == "put"])

    patch.replace(finder, "_perhaps_free", made)


@MUTANTS.add
def done_is_not_fenced(patch: Patch) -> None:
    """A job's writes have a condition that always holds."""
    _fence(patch, lambda claim: Condition(claim.key + b"-absent", 0))


@MUTANTS.add
def fence_is_the_claim(patch: Patch) -> None:
    """A job is lost when its claim expires, although nobody has claimed it since."""
    _fence(patch, lambda claim: Condition(claim.key, claim.version))


def _fence(patch: Patch, fence: Callable[[Claim], Condition]) -> None:
    def made(before: Any) -> Any:
        def begin(self: Claim, *arguments: Any) -> None:
            before(self, *arguments)
            self.fence = fence(self)

        return begin

    patch.replace(Claim, "__init__", made)


@MUTANTS.add
def neighbours_crash_counts(patch: Patch) -> None:
    """Each lost attempt counts."""

    def made(before: Any) -> Any:
        return lambda note, *arguments: before(note._replace(is_alone=True), *arguments)

    patch.replace(taking, "after_crash", made)


@MUTANTS.add
def stop_counts(patch: Patch) -> None:
    """A job that a stop interrupts has failed."""
    _mistake(patch, Event.STOP, Event.FAILURE)


@MUTANTS.add
def interruption_is_free(patch: Patch) -> None:
    """A block that is cancelled releases its job."""
    _mistake(patch, Event.INTERRUPT, Event.STOP)


def _mistake(patch: Patch, real: Event, taken: Event) -> None:
    def made(before: Any) -> Any:
        return lambda state, event, policy: before(state, taken if event is real else event, policy)

    patch.replace(attempt, "step", made)


@MUTANTS.add
def never_strict(patch: Patch) -> None:
    """``strict_attempts`` is ignored."""
    patch.replace(Policy, "is_strict", instead(False))


@MUTANTS.add
def stop_waits_for_outage(patch: Patch) -> None:
    """A worker that stops waits until its jobs are released."""
    patch.replace(worker, "STOP_SECONDS", instead(float("inf")))


@MUTANTS.add
def id_is_not_checked(patch: Patch) -> None:
    """A job with a chosen id is put without a condition."""
    patch.replace(enqueue, "Fence", instead(lambda key, _: Fence(key + b"-absent", 0)))


@MUTANTS.add
def enqueue_comes_later(patch: Patch) -> None:
    """`done` puts the next job after its commit."""

    def made(before: Any) -> Any:
        async def run(self: Job, operations: Any) -> None:
            await before(self, *(each for each in operations if not isinstance(each, Enqueue)))
            if jobs := [each for each in operations if isinstance(each, Enqueue)]:
                await enqueue.commit_jobs(self._attempt.source.kv, "batch", jobs, (), None)

        return lambda self, *operations: Deferred.fromCoroutine(run(self, operations))

    patch.replace(Job, "done", made)


@MUTANTS.add
def effects_come_first(patch: Patch) -> None:
    """`done` commits the caller's operations by themselves."""

    def made(before: Any) -> Any:
        async def run(self: Job, operations: Any) -> None:
            if operations:
                await self._attempt.source.kv.transaction(*operations)
            await before(self)

        return lambda self, *operations: Deferred.fromCoroutine(run(self, operations))

    patch.replace(Job, "done", made)


@MUTANTS.add
def registers_once(patch: Patch) -> None:
    """A lost registration does not come back."""

    async def _keep(*_: object) -> None:
        pass

    patch.replace(Registering, "_keep", instead(_keep))


@MUTANTS.add
def lease_outlives_its_block(patch: Patch) -> None:
    """The keys of a lease that has ended are still renewed."""
    patch.replace(Lease, "_end", instead(lambda *_: succeed(None)))


@MUTANTS.add
def lost_gate_is_logged(patch: Patch) -> None:
    """Nobody handles the errors of a semaphore's cleanup."""
    patch.replace(semaphores, "_quietly", instead(lambda work: work))


@MUTANTS.add
def schedule_is_not_fenced(patch: Patch) -> None:
    """A slow scheduler ignores the version of its key, and relies on the id of the job."""

    def made(before: Any) -> Any:
        async def _commit(self: Scheduler, *arguments: Any) -> None:
            await pause_up_to(self._source.kv, 0.3)
            await before(self, *arguments)

        return _commit

    patch.replace(Scheduler, "_commit", made)
    patch.replace(scheduler, "Condition", instead(lambda key, _: Condition(key + b"-absent", 0)))


@MUTANTS.add
def schedule_by_own_clock(patch: Patch) -> None:
    """A scheduler goes by its own wall clock."""

    def _now(self: Scheduler) -> tuple[datetime, ...]:
        return (datetime.fromtimestamp(self._source.kv.wall_seconds(), UTC),) * 2

    patch.replace(Scheduler, "_now", instead(_now))


@MUTANTS.add
def outage_ends_series(patch: Patch) -> None:
    """A scheduler does not try again after an error."""
    patch.replace(scheduler, "RETRY_SECONDS_MAX", instead(1e6))


@MUTANTS.add
def dead_letter_ends_series(patch: Patch) -> None:
    """A scheduler adds no job while its queue has a dead letter."""

    def made(before: Any) -> Any:
        async def _commit(self: Scheduler, progress: Any, due: Any, when: Any) -> None:
            dead = await self._source.kv.count(self._source.layout.dead.sort_keys)
            await before(self, progress, None if dead else due, when)

        return _commit

    patch.replace(Scheduler, "_commit", made)


@MUTANTS.add
def scheduler_oversleeps(patch: Patch) -> None:
    """A scheduler wakes so late that two times share a job."""
    patch.replace(scheduler, "PAUSE_PART", instead(2.5))


@MUTANTS.add
def due_at_by_own_clock(patch: Patch) -> None:
    """A producer turns ``due_at`` into a delay by its own wall clock."""

    def _sort_key_at(source: Source, stored_id: bytes, due_at: float) -> tuple[bytes, float]:
        seconds = max(0.0, due_at - source.kv.wall_seconds())
        return source.new_sort_key(stored_id, seconds), seconds

    patch.replace(enqueue, "_sort_key_at", instead(_sort_key_at))


@MUTANTS.add
def result_comes_first(patch: Patch) -> None:
    """`done` stores its result before its commit, whatever becomes of that."""

    def made(before: Any) -> Any:
        async def _commit(self: JobWrites, write: Any, end_seconds: float) -> Any:
            if isinstance(write, Removal) and write.result:
                await self.source.kv.batch(write.result)
            return await before(self, write, end_seconds)

        return _commit

    patch.replace(JobWrites, "_commit", made)


@MUTANTS.add
def skip_forgets_the_job(patch: Patch) -> None:
    """A skipped time counts as fired, so the next time looks for a job that never was."""
    patch.replace(scheduler, "skipping", instead(lambda step, _: step.progress))


@MUTANTS.add
def dead_letter_blocks(patch: Patch) -> None:
    """A job counts as unfinished while its value exists."""
    patch.replace(scheduler, "located", instead(lambda *_: succeed(None)))


@MUTANTS.add
def stored_schedule_wins(patch: Patch) -> None:
    """A scheduler follows the interval that its key describes."""

    def made(before: Any) -> Any:
        def plan(times: Any, stored: Any, *arguments: Any) -> Any:
            if stored and stored.text.startswith("every"):
                times = checked_schedule(float(stored.text.split()[1]))
            return before(times, stored, *arguments)

        return plan

    patch.replace(scheduler, "plan", made)


@MUTANTS.add
def fail_retries(patch: Patch) -> None:
    """`fail` only counts an attempt."""
    _mistake(patch, Event.FAIL, Event.RETRY)
