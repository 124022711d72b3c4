"""Queues and jobs as tables, and as JSON."""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import compress
from typing import TYPE_CHECKING, Any, Final

from kvtwist.cli.queues.celery_tasks import read_call
from kvtwist.cli.queues.django_tasks import read_task
from kvtwist.cli.show import Printer, field_of, json_of, table

if TYPE_CHECKING:
    from kvtwist.client import JobInfo, QueueStats, ScheduleInfo
    from kvtwist.client.queues.managing.workers import WorkerInfo
    from kvtwist.client.queues.model.layout import Layout

NAME_LETTERS_MAX: Final = 100
"""The longest name or id in a table. Users type these again, so only absurd ones are cut."""
TEXT_LETTERS_MAX: Final = 40
ARGUMENT_LETTERS_MAX: Final = 24
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def queue_fields(name: bytes, prefix: bytes) -> dict[str, str]:
    return {**json_of("queue", name), **json_of("prefix", prefix)}


def print_queues(printer: Printer, queues: Sequence[QueueStats]) -> None:
    if printer.as_json:
        for each in queues:
            stats = each._asdict()
            printer.object({**queue_fields(stats.pop("name"), stats.pop("prefix")), **stats})
        return
    head = ("QUEUE", "WAITING", "DELAYED", "RUNNING", "DEAD", "OLDEST", "PREFIX")
    rows = [
        (
            _cut(each.name, NAME_LETTERS_MAX),
            *(f"{number:,}" for number in (each.waiting, each.delayed, each.running, each.dead)),
            f"{each.oldest_seconds:,.0f} s" if each.waiting else "-",
            _cut(each.prefix, NAME_LETTERS_MAX),
        )
        for each in queues
    ]
    _print_table(printer, head, rows, optional=1)


def print_schedules(printer: Printer, schedules: Sequence[tuple[Layout, ScheduleInfo]]) -> None:
    if printer.as_json:
        for queue, each in schedules:
            fields = {**each._asdict(), "skipped": each.skipped, "skipped_at": each.skipped_at}
            printer.object({**queue_fields(queue.name, queue.client_prefix), **fields})
        return
    head = ("QUEUE", "NAME", "LAST FIRED", "NEXT", "SCHEDULE", "PREFIX", "SKIPPED", "LAST SKIPPED")
    rows = [
        (
            _cut(queue.name, NAME_LETTERS_MAX),
            _cut(each.name.encode(), NAME_LETTERS_MAX),
            _time(each.fired_at),
            _time(each.next_at),
            _cut(each.schedule.encode(), NAME_LETTERS_MAX),
            _cut(queue.client_prefix, NAME_LETTERS_MAX),
            f"{each.skipped:,}" if each.skipped else "",
            _time(each.skipped_at) if each.skipped else "",
        )
        for queue, each in schedules
    ]
    _print_table(printer, head, rows, optional=3)


def print_workers(printer: Printer, workers: Sequence[tuple[Layout, WorkerInfo]]) -> None:
    if printer.as_json:
        for queue, each in workers:
            fields = {**each._asdict(), "queues": [json_of("queue", name) for name in each.queues]}
            printer.object({**queue_fields(queue.name, queue.client_prefix), **fields})
        return
    head = ("QUEUE", "HOST", "PID", "SLOTS", "BUSY", "FINISHED", "FAILED", "MEAN", "OLDEST JOB")
    rows = [
        (
            _cut(queue.name, NAME_LETTERS_MAX),
            _cut(each.host.encode(), NAME_LETTERS_MAX),
            str(each.pid),
            *(f"{number:,}" for number in (each.slots, each.busy, each.finished, each.failed)),
            f"{each.job_seconds / ended:,.3f} s" if (ended := each.finished + each.failed) else "-",
            _cut((each.oldest_job or "-").encode(), NAME_LETTERS_MAX),
            _time(each.oldest_started_at),
            _time(each.reported_at),
            _cut(queue.client_prefix, NAME_LETTERS_MAX),
        )
        for queue, each in workers
    ]
    _print_table(printer, (*head, "SINCE", "REPORTED", "PREFIX"), rows, optional=1)


def print_jobs(printer: Printer, jobs: Sequence[JobInfo], only_running: bool = False) -> None:
    """A pipe gets the columns of running attempts only with *only_running*: scripts parse it."""
    if printer.as_json:
        for each in jobs:
            printer.object(_job_fields(each))
        return
    is_terminal = printer.columns_max is not None
    is_wide = only_running or is_terminal
    rows = [
        (
            _cut(each.id.encode(), NAME_LETTERS_MAX),
            each.state,
            _cut(b"%d" % each.attempts, TEXT_LETTERS_MAX),
            _time(each.due_at),
            (is_terminal and _task_cell(each.value)) or _cut(each.value, TEXT_LETTERS_MAX),
            _cut((each.error or "").encode(), TEXT_LETTERS_MAX),
            *(_attempt_cells(each) if is_wide and each.state == "running" else ("", "", "")),
        )
        for each in jobs
    ]
    head = ("ID", "STATE", "ATTEMPTS", "DUE", "VALUE", "LAST ERROR")
    _print_table(printer, (*head, "STARTED", "WORKER", "PROGRESS"), rows, optional=3)


def _task_cell(value: bytes) -> str | None:
    """Return a task as a call, because its cut JSON would hide the end of its name."""
    if (call := _django_call(value) or read_call(value)) is None:
        return None
    name, arguments = (each[:1000].encode(errors="backslashreplace") for each in call)
    return f"{_cut(name, NAME_LETTERS_MAX)}({_cut(arguments, ARGUMENT_LETTERS_MAX)})"


def _django_call(value: bytes) -> tuple[str, str] | None:
    if (task := read_task(value)) is None:
        return None
    show = partial(json.dumps, ensure_ascii=False)
    words = [*map(show, task.args), *(f"{key}={show(each)}" for key, each in task.kwargs.items())]
    return task.name, ", ".join(words)


def _attempt_cells(job: JobInfo) -> tuple[str, str, str]:
    worker = _cut((job.worker or "-").encode(), NAME_LETTERS_MAX)
    return _time(job.started_at), worker, _cut((job.progress or "").encode(), TEXT_LETTERS_MAX)


def print_job(printer: Printer, job: JobInfo) -> None:
    """Nothing is cut. All text is escaped and indented, so none can pose as another field."""
    if printer.as_json:
        printer.object(_job_fields(job))
        return
    fields = {
        "id": field_of(job.id.encode()),
        "state": job.state,
        "attempts": str(job.attempts),
        "put": _time(job.put_at),
        "due": _time(job.due_at),
        "started": _time(job.started_at),
        "failed": _time(job.failed_at),
        "worker": field_of((job.worker or "-").encode()),
        "last error": field_of((job.error or "-").encode()),
        "value": field_of(job.value),
    }
    if job.progress:
        fields["progress"] = field_of(job.progress.encode())
    for name, text in fields.items():
        printer.line(f"{name:<12}{text}")
    for number, line in enumerate((job.traceback or "").splitlines()):
        printer.line(f"{'' if number else 'traceback':<12}{field_of(line.encode())}")


def _job_fields(job: JobInfo) -> dict[str, Any]:
    fields = job._asdict()
    value = fields.pop("value")
    return {
        **fields,
        **json_of("value", value),
        "traceback": job.traceback,
        "progress": job.progress,
    }


def _print_table(
    printer: Printer, head: Sequence[str], rows: Sequence[Sequence[str]], optional: int
) -> None:
    """Each of the last *optional* columns is left out if it is empty."""
    shown = [at < len(head) - optional or any(row[at] for row in rows) for at in range(len(head))]
    head, rows = [*compress(head, shown)], [[*compress(row, shown)] for row in rows]
    for line in table(head, rows, printer.columns_max) if rows else ():
        printer.line(line)


def _cut(data: bytes, letters_max: int) -> str:
    text = field_of(data)
    return text if len(text) <= letters_max else f"{text[: letters_max - 3]}..."


def _time(seconds: float | None) -> str:
    if seconds is None:
        return "-"
    try:
        return f"{_EPOCH + timedelta(seconds=seconds):%Y-%m-%dT%H:%M:%SZ}"
    except OverflowError:
        return "after 9999"
