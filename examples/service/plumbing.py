"""Runs a function on a cron schedule, in one of any number of workers."""

from asyncio import Event
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime

from croniter import croniter

from kvtwist.aio import Job, Queue


async def cron(ticks: Queue, spec: str, run: Callable[[], Awaitable[None]], stop: Event) -> None:
    def due() -> datetime:
        return croniter(spec, datetime.now(UTC)).get_next(datetime)

    async def handle(job: Job) -> None:
        await run()
        await job.done(ticks.enqueue(spec, id=job.id, due_at=due()))

    if (old := await ticks.show("tick")) and old.value != spec.encode():
        await ticks.cancel("tick")  # the schedule has changed
    await ticks.put(spec, id="tick", due_at=due())
    await ticks.work(handle, stop=stop)
