"""Schedules that change, ``overlap=False``, and ``fail``. They need virtual time.

During the faults, each program keeps switching between the old and the new interval of two series.
No job uses up its attempts, so only ``fail`` makes dead letters, and none of those comes back.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from kvtwist.client import Increment
from kvtwist.client.queues.model.layout import id_of, shown
from kvtwist.client.queues.queue import checked_queue
from kvtwist.client.queues.scheduling.scheduler import PAUSE_SECONDS_MAX
from kvtwist.client.recipes.outages import RETRY_SECONDS_MAX
from tests.simulation.recipes.job_invariants import WAKE_SECONDS
from tests.simulation.recipes.jobs import OUTAGES, Task
from tests.simulation.recipes.plan import EPOCH_SECONDS
from tests.simulation.recipes.schedules import STEADY_SECONDS

QUEUE, COMMITS = "deployed", "{deployed}commits/"
SERIES = OVERLAPPING, EXCLUSIVE = "overlapping", "exclusive"
OLD_SECONDS, NEW_SECONDS = 0.75, 1.0
DEPLOY_SECONDS_MAX = 3.0


class Deploys:
    """:param program: a `tests.simulation.recipes.program.Program`."""

    def __init__(self, program: Any) -> None:
        self._program, self._random, self._note = program, program.random, program.note
        self._queue = program.kv.queue(QUEUE, attempts_max=1000, backoff=0)

    def tasks(self) -> list[Task]:
        is_scheduler = self._program.number < self._program.plan.working
        repeating = [partial(self.repeat, name) for name in SERIES]
        return [self.look, self.work, *repeating * is_scheduler]

    async def repeat(self, name: str) -> None:
        is_changing = self._program.phase() == "faults"
        seconds = self._random.choice((OLD_SECONDS, NEW_SECONDS)) if is_changing else NEW_SECONDS
        repeating = self._queue.repeat(name, seconds, name, overlap=name == OVERLAPPING)
        if is_changing:
            repeating.addTimeout(self._random.uniform(0, DEPLOY_SECONDS_MAX), self._program.host)
        try:
            await repeating
        except OUTAGES as error:
            raise AssertionError("repeat must wait through an outage") from error

    async def look(self) -> None:
        """Note the unfinished jobs of `EXCLUSIVE`. One page of one partition is a snapshot."""
        await self._program.pause(1.0)
        layout, _ = checked_queue(QUEUE, None, None)
        items = [each async for each in self._program.kv.scan(layout.sort_keys)]
        ids = [shown(id_of(each.sort_key)) for each in layout.whole_entries(items, True)[0]]
        self._note("unfinished", "", [each for each in ids if EXCLUSIVE in each])

    async def work(self) -> None:
        plan = self._program.plan
        options = {"ttl_seconds": plan.ttl_seconds, "grace_seconds": plan.grace_seconds}
        await self._program.work(self._queue, self._handle, concurrency=4, **options)

    async def _handle(self, job: Any) -> None:
        program, series, luck = self._program, job.value.decode(), self._random.random()
        self._note(f"{series} job", job.id, job.due_at.timestamp() - EPOCH_SECONDS)
        if series == EXCLUSIVE:
            await program.pause(2 * NEW_SECONDS)
        if luck < 0.25:
            await job.fail(error := program.new_name())
            self._note("called fail", job.id, error)
        elif luck < 0.5 and program.phase() == "faults":
            await job.retry(self._random.choice((0, NEW_SECONDS)))
        else:
            await job.done(Increment(COMMITS + job.id))


async def observe_deploys(world: Any, kv: Any) -> None:
    """Note a steady period after the last old scheduler and the last claim of a killed worker.

    :param world: a `tests.simulation.recipes.simulation.Simulation`.
    """
    plan, queue = world.plan, kv.queue(QUEUE)
    error_seconds = abs(plan.node_error_seconds)
    await world.sleep(max(DEPLOY_SECONDS_MAX, plan.ttl_seconds))
    await world.sleep(plan.timeout_seconds + RETRY_SECONDS_MAX + error_seconds)
    if plan.clock_steps == "node":
        await world.sleep(PAUSE_SECONDS_MAX / (1 - plan.drift))
    world.note("deployed", "", world.now() + STEADY_SECONDS)
    await world.sleep(STEADY_SECONDS + WAKE_SECONDS + error_seconds)
    for _, job, error in [*world.notes["called fail"]]:
        info = await queue.show(job)
        world.note("after fail", job, error, info and (info.state, info.error))
    async for each in kv.with_prefix(COMMITS).scan():
        world.note("commits", each.key.decode(), int(each.value))
    for each in await queue.schedules():
        if each.skipped:
            world.note("skipped times", each.name, each.skipped)
