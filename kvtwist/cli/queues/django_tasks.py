"""Recognizes the jobs and ids of `kvtwist.django.tasks`, without importing Django."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple
from urllib.parse import unquote_to_bytes

from kvtwist.cli.queues.celery_tasks import job_of_task
from kvtwist.errors import ConfigurationError

if TYPE_CHECKING:
    from kvtwist.client.queues.queue import Queue


class Task(NamedTuple):
    """The call in the value of a job."""

    name: str
    args: list[Any]
    kwargs: dict[str, Any]


def read_task(value: bytes) -> Task | None:
    """Return the task in a job's value or result, or ``None`` if it has none."""
    if value.startswith(b'{"task":'):
        with suppress(ValueError, RecursionError):
            fields = json.loads(value)
            task = Task(*map(fields.get, ("task", "args", "kwargs")))
            if [*map(type, task)] == [str, list, dict]:
                return task
    return None


def task_job_id(name: bytes, given: str) -> str | None:
    """Return JOB_ID if *given* is ``QUEUE:JOB_ID`` for the queue *name*.

    Django's QUEUE is percent-encoded, and lacks the backend's prefix.
    """
    queue, _, job_id = given.partition(":")
    is_ours = queue and queue.isascii() and name.endswith(unquote_to_bytes(queue))
    return job_id if is_ours and job_id else None


async def resolve_id(queue: Queue, name: bytes, given: str) -> str:
    """Return the id of the job that *given* means, which may be the id that Django or Celery logs.

    Any id may have a colon. So a job with exactly this id wins, and the other must be a task.
    """
    from kvtwist.client.queues.inspection import version_of_value
    from kvtwist.client.queues.model.layout import ID_BYTES_MAX, stored

    if (job_id := task_job_id(name, given)) is None:
        return await job_of_task(queue, name, given) or given
    is_valid = len(given.encode()) <= ID_BYTES_MAX
    if is_valid and await version_of_value(queue._source, stored(given)):
        return given
    job = await queue.show(job_id)
    if read_task(job.value if job else await queue.result(job_id) or b""):
        return job_id
    if not is_valid:
        raise ConfigurationError(
            f"ID is no task of this queue, and the id of a job has at most {ID_BYTES_MAX} bytes"
        )
    return await job_of_task(queue, name, given) or given
