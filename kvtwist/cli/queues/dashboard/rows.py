"""Queues and jobs as JSON for the dashboard, with the rules for a queue's warnings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, TypeAlias

from kvtwist.client.queues.inspection import JobInfo
from kvtwist.client.queues.managing.stats import CappedStats
from kvtwist.client.queues.managing.workers import WorkerInfo
from kvtwist.client.queues.scheduling.listing import ScheduleInfo
from kvtwist.web.posts import shown

UNCLAIMED_SECONDS: Final = 2.0
"""An idle worker that does not list itself would have claimed a job in this time."""
WAITING_SECONDS: Final = 10.0
RUNNING_SECONDS: Final = 60.0
OVERDUE_SECONDS: Final = 60.0
REPORT_SECONDS_MAX: Final = 30.0
"""A worker reports about every 20 s. One that does not is probably dead, but stays listed."""
TRACEBACK_BYTES_MAX: Final = 32 << 10

Row: TypeAlias = dict[str, Any]


def address_of(name: bytes, prefix: bytes) -> str:
    """Return the exact text by which a page names a queue. Displayed names are escaped and cut."""
    return f"{name.hex()}-{prefix.hex()}"


def parse_queue_address(address: str) -> tuple[bytes, bytes]:
    """Return the name and the prefix of a queue, or raise `ValueError`."""
    name, prefix = map(bytes.fromhex, address.split("-"))
    return name, prefix


def counts_row(counts: CappedStats) -> Row:
    queue = counts.stats
    return queue._asdict() | {
        "retrying": counts.retrying,
        "failures_max": counts.failures_max,
        "capped": sorted(counts.capped),
        "address": address_of(queue.name, queue.prefix),
        "name": shown(queue.name),
        "prefix": shown(queue.prefix),
    }


def queue_row(
    counts: CappedStats,
    workers: Sequence[WorkerInfo],
    schedules: Sequence[ScheduleInfo],
    now: float,
) -> Row:
    """:param now: the cluster's Unix time. The browser's clock may be wrong."""
    queue = counts.stats
    workers = _with_true_slots(workers, counts, now)
    starts = [each.oldest_started_at for each in workers if each.oldest_started_at]
    longest_seconds = now - min(starts) if starts and queue.running else 0.0
    has_workers = queue.running > 0 or not all(_is_overdue(each, now) for each in workers)
    is_behind = has_workers and queue.oldest_seconds >= WAITING_SECONDS
    # Retries go to the end of the queue, which a capped count does not reach.
    mostly_fails = counts.capped and sum(each.failed - each.finished for each in workers) > 0
    schedule_rows = [_schedule_row(each, now) for each in schedules]
    warnings = {
        "unserved": not has_workers and queue.oldest_seconds >= UNCLAIMED_SECONDS,
        "failing": queue.dead or counts.retrying or mostly_fails,
        "slow": is_behind or longest_seconds >= RUNNING_SECONDS,
        "overdue": any(each["is_overdue"] for each in schedule_rows),
    }
    return counts_row(counts) | {
        "now": now,
        "longest_seconds": longest_seconds,
        "warnings": [name for name, applies in warnings.items() if applies],
        "workers": [_worker_row(each, now) for each in workers],
        "schedules": schedule_rows,
    }


def _is_overdue(worker: WorkerInfo, now: float) -> bool:
    return now - worker.reported_at > REPORT_SECONDS_MAX


def _with_true_slots(
    workers: Sequence[WorkerInfo], counts: CappedStats, now: float
) -> list[WorkerInfo]:
    """A killed worker's report outlasts its leases. So no more slots count as busy than jobs are
    running, and the latest reports count first."""
    left = (
        sum(each.busy for each in workers) if "running" in counts.capped else counts.stats.running
    )
    found = [*workers]
    for at, worker in sorted(enumerate(workers), key=lambda each: -each[1].reported_at):
        busy = 0 if _is_overdue(worker, now) else min(worker.busy, left)
        left -= busy
        found[at] = worker._replace(busy=busy)
        if not busy:
            found[at] = found[at]._replace(oldest_job=None, oldest_started_at=None)
    return found


def _worker_row(worker: WorkerInfo, now: float) -> Row:
    row = {name: value for name, value in worker._asdict().items() if name != "queues"}
    return row | {"is_overdue": _is_overdue(worker, now)}


def _schedule_row(schedule: ScheduleInfo, now: float) -> Row:
    return schedule._asdict() | {
        "skipped": schedule.skipped,
        "skipped_at": schedule.skipped_at,
        "is_overdue": now - schedule.next_at >= OVERDUE_SECONDS,
    }


def job_row(job: JobInfo) -> Row:
    texts = {"id": job.id, "error": job.error, "worker": job.worker, "progress": job.progress}
    return {
        **job._asdict(),
        **{name: text and shown(text.encode()) for name, text in texts.items()},
        "exact_id": job.id,
        "value": shown(job.value),
        "traceback": job.traceback and shown(job.traceback.encode(), TRACEBACK_BYTES_MAX),
    }
