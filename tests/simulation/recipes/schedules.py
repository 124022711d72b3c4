"""Schedules, jobs with ``due_at``, and results. They share one queue, and need virtual time.

A job's value names its series, or is its due time. The attempt that commits it increments its key
in `COMMITS`, and stores its own name both in `WINNERS` and as the result.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from random import Random
from typing import Any

from kvtwist import errors
from kvtwist.client import Condition, Increment, Put
from kvtwist.client.queues.scheduling.scheduler import PAUSE_SECONDS_MAX
from kvtwist.client.recipes.outages import RETRY_SECONDS_MAX
from tests.simulation.recipes.job_invariants import WAKE_SECONDS
from tests.simulation.recipes.jobs import BACKOFF_SECONDS, OUTAGES, JobFailed, Task
from tests.simulation.recipes.plan import EPOCH_SECONDS

QUEUE, COMMITS, WINNERS = "timed", "{commits}", "{winners}"
STEPS_SECONDS = {"interval": 1.0, "function": 1.25}
SCHEDULES = {
    "interval": STEPS_SECONDS["interval"],
    "function": lambda time: time + timedelta(seconds=STEPS_SECONDS["function"]),
}
DOOMED = 0.15
"""The share of the jobs that fail in every attempt."""
STEADY_SECONDS = 4.0


class Schedules:
    """:param program: a `tests.simulation.recipes.program.Program`."""

    def __init__(self, program: Any) -> None:
        self._program, self._random, self._note = program, program.random, program.note
        self._queue = program.kv.queue(QUEUE, attempts_max=2, backoff=BACKOFF_SECONDS)

    def tasks(self) -> list[Task]:
        """With one scheduler, no other hides its mistakes."""
        is_scheduler = self._program.number < self._program.plan.working
        repeating = [partial(self.repeat, name) for name in SCHEDULES]
        return [self.ask, self.work, *repeating * is_scheduler]

    async def repeat(self, name: str) -> None:
        try:
            await self._queue.repeat(name, SCHEDULES[name], name)
        except OUTAGES as error:
            raise AssertionError("repeat must wait through an outage") from error

    async def ask(self) -> None:
        """Put a job with a due time, and wait for its result."""
        program = self._program
        await program.pause(1.0)
        if program.phase() == "quiet":
            return
        name = program.new_name()
        due = round(program.now() + self._random.choice((-1.0, 0.05, 0.5, 2.0)), 3)
        due_at = datetime.fromtimestamp(EPOCH_SECONDS + due, UTC)
        await self._queue.put(str(due), id=name, due_at=due_at)
        with suppress(TimeoutError, errors.JobFailed):
            self._note("awaited result", name, await self._queue.wait(name, timeout_seconds=3))

    async def work(self) -> None:
        plan = self._program.plan
        options = {"ttl_seconds": plan.ttl_seconds, "grace_seconds": plan.grace_seconds}
        await self._program.work(self._queue, self._handle, concurrency=4, **options)

    async def _handle(self, job: Any) -> None:
        attempt, value = self._program.new_name(), job.value.decode()
        if value in SCHEDULES:
            due = job.due_at.timestamp() - EPOCH_SECONDS
            subject = f"{value} {due:.3f}"
            self._note("scheduled job", job.id, due, value)
        else:
            subject = job.id
            self._note("due_at job", job.id, float(value))
        await self._program.pause(self._random.choice((0, 0, 0.5)))
        is_doomed = Random(f"{self._program.plan.seed} {subject}").random() < DOOMED
        when = [Condition("absent", None)] * (is_doomed or self._random.random() < 0.1)
        writes = Increment(COMMITS + subject), Put(WINNERS + job.id, attempt)
        try:
            await job.done(*writes, when=when, result=attempt)
        except errors.ConditionsFailed:
            self._note("refused result", job.id)
            raise JobFailed from None


async def observe_schedules(world: Any, kv: Any) -> None:
    """After the faults, note a steady period in which each time must get its job, and the results.

    :param world: a `tests.simulation.recipes.simulation.Simulation`.
    """
    plan, queue = world.plan, kv.queue(QUEUE)
    error_seconds = abs(plan.node_error_seconds)
    await world.sleep(plan.timeout_seconds + RETRY_SECONDS_MAX + error_seconds)
    if plan.clock_steps == "nodes":  # as the schedulers' log tells the operator
        for each in await queue.schedules():
            if each.next_at > world.wall_seconds() + PAUSE_SECONDS_MAX:
                world.note("unscheduled", each.name, await queue.unschedule(each.name))
    if plan.clock_steps in ("node", "nodes"):
        await world.sleep(PAUSE_SECONDS_MAX / (1 - plan.drift))
    world.note("steady", "", world.now() + STEADY_SECONDS)
    await world.sleep(STEADY_SECONDS + WAKE_SECONDS + error_seconds)
    await _note_results(world, kv)


async def _note_results(world: Any, kv: Any) -> None:
    """Jobs still commit, so the winners are read both before and after the results."""
    queue, winners = kv.queue(QUEUE), kv.with_prefix(WINNERS)
    done = {each.key.decode() async for each in winners.scan()}
    for job in sorted({*done, *world.notes.times("refused result")}):
        if (result := await queue.result(job)) is not None or job in done:
            world.note("stored result", job, result)
    world.note("results read", "")
    async for each in winners.scan():
        world.note("winner", each.key.decode(), each.value)
    async for each in kv.with_prefix(COMMITS).scan():
        world.note("commits", each.key.decode(), int(each.value))
    for each in await queue.list("dead"):
        if each.id in world.notes.times("scheduled job"):
            world.note("dead scheduled job", each.id)
