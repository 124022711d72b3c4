"""Leaves the jobs of tasks that this worker lacks to the workers of a newer deploy."""

from __future__ import annotations

import time
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from kvtwist.blocking import Job
from kvtwist.client.log import write_record
from kvtwist.client.queues.scheduling.times import time_of_job
from kvtwist.django.tasks.framework import find_task, tasks
from kvtwist.django.tasks.records import Call

PAUSE_SECONDS_MIN: Final = 1.0
PAUSE_SECONDS_MAX: Final = 60.0


class UnknownTasks:
    """Applies the option ``unknown_task_seconds`` to the jobs of one queue."""

    def __init__(self, limit_seconds: float) -> None:
        self._limit_seconds = limit_seconds
        self._logged: dict[str, object] = {}

    def release(self, job: Job, call: Call) -> bool:
        """Release *job* if it is young and its task is unknown. Return whether it was."""
        age_seconds = _age_seconds(job, call)
        if age_seconds >= self._limit_seconds or (error := _import_error(call.task)) is None:
            return False
        if self._logged.setdefault(call.task, mark := object()) is mark:
            news = f"leaving jobs to other workers until they are {self._limit_seconds:g} s old"
            if isinstance(error, tasks.exceptions.InvalidTask):
                write_record(f"{news}: {error}", None)
            else:
                write_record(f"{news}: cannot import the task {call.task!r}", error)
        # The pause grows, so that many such jobs leave the worker time for the others.
        seconds = min(age_seconds / 2, PAUSE_SECONDS_MAX, self._limit_seconds - age_seconds)
        job.release(max(seconds, PAUSE_SECONDS_MIN))
        return True

    @contextmanager
    def explained(self) -> Generator[None]:
        """Name the option in the error of a task that is not found."""
        try:
            yield
        except tasks.exceptions.InvalidTask as error:
            advice = f"The job is older than unknown_task_seconds ({self._limit_seconds:g})"
            if self._limit_seconds:
                error.args = (f"{error}. {advice}",)
            raise


def _age_seconds(job: Job, call: Call) -> float:
    """Return the time since *job* was first due. A release changes its ``due_at``."""
    if scheduled := time_of_job(job.id):
        return max(0.0, time.time() - scheduled.timestamp())
    times = (each for each in (call.enqueued_at, call.run_after) if isinstance(each, int | float))
    return max(0.0, time.time() - max(times, default=0))


def _import_error(path: str) -> Exception | None:
    try:
        find_task(path)
    except Exception as error:  # also of a new app that this worker's INSTALLED_APPS lacks
        return error
    return None
