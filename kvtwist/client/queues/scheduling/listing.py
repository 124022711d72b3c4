"""Lists schedules."""

from __future__ import annotations

from typing import NamedTuple

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, prefixes
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.scheduling.plan import read_progress
from kvtwist.pickles import pickled_in
from kvtwist.runtime.gather import all_of
from kvtwist.runtime.semaphore import Semaphore


class _ScheduleFields(NamedTuple):
    name: str
    schedule: str
    fired_at: float | None
    next_at: float


@pickled_in("kvtwist.client")
class ScheduleInfo(_ScheduleFields):
    """A schedule of a queue. Times are in Unix seconds.

    :ivar name: the name that was passed to `Queue.repeat`.
    :ivar schedule: the cron expression, or a description of the interval or function.
    :ivar fired_at: the scheduled time of its last job, or ``None`` before the first.
    :ivar next_at: its next time. If that has passed, no process runs the schedule.
    :ivar skipped: how many times have got no job because of ``overlap=False``. It is an attribute,
        and not in the tuple.
    :ivar skipped_at: the last of those times, or ``None``. It is an attribute too.
    """

    skipped: int = 0
    skipped_at: float | None = None


async def list_schedules(kv: KV, layout: Layout) -> list[ScheduleInfo]:
    """Return a queue's schedules by name. One whose key is damaged counts as overdue."""
    prefix, found = layout.schedule(""), []
    async for item in kv.scan(prefix):
        name = item.key.removeprefix(prefix).decode(errors="backslashreplace")
        if (progress := read_progress(item.value)) is None:
            found.append(ScheduleInfo(name, "damaged", None, 0.0))
            continue
        fired_at = progress.fired.timestamp() if progress.fired else None
        info = ScheduleInfo(name, progress.text, fired_at, progress.next.timestamp())
        if progress.skipped_at is not None:
            info.skipped, info.skipped_at = progress.skipped, progress.skipped_at.timestamp()
        found.append(info)
    return found


async def all_schedules(kv: KV, prefix: bytes) -> list[tuple[Layout, ScheduleInfo]]:
    """Return the schedules of the queues in the index whose names begin with *prefix*."""
    layouts, turns = [*map(Layout, await prefixes(kv, prefix, False))], Semaphore(QUEUES_AT_ONCE)
    found = await all_of(turns.run(list_schedules, kv, each) for each in layouts)
    return [(layout, each) for layout, own in zip(layouts, found, strict=True) for each in own]
