"""Queues and jobs as tables, and as JSON."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Final

from kvtwist.cli.show import Printer, field_of, json_of, table

if TYPE_CHECKING:
    from kvtwist.client import JobInfo, QueueStats, ScheduleInfo
    from kvtwist.recipes.queues.model.layout import Layout

NAME_LETTERS_MAX: Final = 100
"""Of names and ids in a table. They are typed again, so only absurd ones are cut."""
TEXT_LETTERS_MAX: Final = 40
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def queue_fields(name: bytes, prefix: bytes) -> dict[str, str]:
    return {**json_of("queue", name), **json_of("prefix", prefix)}


def print_queues(printer: Printer, queues: Sequence[QueueStats]) -> None:
    if printer.as_json:
        for each in queues:
            figures = each._asdict()
            printer.object({**queue_fields(figures.pop("name"), figures.pop("prefix")), **figures})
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
    end = None if any(each.prefix for each in queues) else -1
    _print_table(printer, head[:end], [row[:end] for row in rows])


def print_schedules(printer: Printer, schedules: Sequence[tuple[Layout, ScheduleInfo]]) -> None:
    if printer.as_json:
        for queue, each in schedules:
            printer.object({**queue_fields(queue.name, queue.client_prefix), **each._asdict()})
        return
    head = ("QUEUE", "NAME", "LAST FIRED", "NEXT", "SCHEDULE", "PREFIX")
    rows = [
        (
            _cut(queue.name, NAME_LETTERS_MAX),
            _cut(each.name.encode(), NAME_LETTERS_MAX),
            _time(each.fired_at),
            _time(each.next_at),
            _cut(each.schedule.encode(), NAME_LETTERS_MAX),
            _cut(queue.client_prefix, NAME_LETTERS_MAX),
        )
        for queue, each in schedules
    ]
    end = None if any(row[-1] for row in rows) else -1
    _print_table(printer, head[:end], [row[:end] for row in rows])


def print_jobs(printer: Printer, jobs: Sequence[JobInfo]) -> None:
    if printer.as_json:
        for each in jobs:
            printer.object(_job_fields(each))
        return
    rows = [
        (
            _cut(each.id.encode(), NAME_LETTERS_MAX),
            each.state,
            _cut(b"%d" % each.attempts, TEXT_LETTERS_MAX),
            _time(each.due_at),
            _cut(each.value, TEXT_LETTERS_MAX),
            _cut((each.error or "").encode(), TEXT_LETTERS_MAX),
        )
        for each in jobs
    ]
    _print_table(printer, ("ID", "STATE", "ATTEMPTS", "DUE", "VALUE", "LAST ERROR"), rows)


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
    for name, text in fields.items():
        printer.line(f"{name:<12}{text}")
    for number, line in enumerate((job.traceback or "").splitlines()):
        printer.line(f"{'' if number else 'traceback':<12}{field_of(line.encode())}")


def _job_fields(job: JobInfo) -> dict[str, Any]:
    fields = job._asdict()
    value = fields.pop("value")
    return {**fields, **json_of("value", value), "traceback": job.traceback}


def _print_table(printer: Printer, head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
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
