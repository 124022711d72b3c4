"""Lists the schedules of a queue."""

from __future__ import annotations

from typing import NamedTuple

from kvtwist.recipes.queues.scheduling.plan import read_progress
from kvtwist.recipes.queues.source import Source


class ScheduleInfo(NamedTuple):
    """A schedule of a queue. Times are in Unix seconds.

    :ivar name: the name that was passed to `Queue.repeat`.
    :ivar schedule: the cron expression, or a description of the interval or function.
    :ivar fired_at: the scheduled time of its last job, or ``None`` before the first.
    :ivar next_at: its next time. If that has passed, no process runs the schedule.
    """

    name: str
    schedule: str
    fired_at: float | None
    next_at: float


async def list_schedules(source: Source) -> list[ScheduleInfo]:
    """Return the schedules in the order of their names. One whose key is damaged counts as overdue."""
    prefix, found = source.layout.schedule(""), []
    async for item in source.kv.scan(prefix):
        name = item.key.removeprefix(prefix).decode(errors="backslashreplace")
        if (progress := read_progress(item.value)) is None:
            found.append(ScheduleInfo(name, "damaged", None, 0.0))
            continue
        fired_at = progress.last.timestamp() if progress.has_fired else None
        found.append(ScheduleInfo(name, progress.text, fired_at, progress.next.timestamp()))
    return found
