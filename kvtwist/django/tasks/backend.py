"""The class that the setting ``TASKS`` names."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from kvtwist.django.tasks.framework import (
    BaseTaskBackend,
    PicklableTask,
    normalize_json,
    require_tasks,
    tasks,
)
from kvtwist.django.tasks.options import checked_options, scheduled_tasks
from kvtwist.django.tasks.queues import TaskQueue, split_result_id
from kvtwist.django.tasks.records import Call


class KvtwistBackend(BaseTaskBackend):  # type: ignore[misc]
    """Stores Django's tasks in durable queues, from which ``manage.py kvworker`` runs them."""

    task_class = PicklableTask
    supports_async_task = True
    supports_defer = True
    supports_get_result = True
    supports_priority = False

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        require_tasks()
        self._options = checked_options(alias, params)
        super().__init__(alias, params)

    def validate_task(self, task: Any) -> None:
        """Django documents a timedelta for ``run_after``, but its own check fails on one."""
        if isinstance(task.run_after, timedelta):
            task = replace(task, run_after=None)
        elif not isinstance(task.run_after, datetime | None):
            kind = type(task.run_after).__name__
            raise tasks.exceptions.InvalidTask(f"run_after is a datetime or timedelta, not {kind}")
        super().validate_task(task)

    def enqueue(self, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        self.validate_task(task)
        due_at: datetime | None
        if isinstance(task.run_after, timedelta):
            due_at = datetime.now(UTC) + task.run_after
        else:  # without USE_TZ the time may be naive, and Django has made TIME_ZONE the local zone
            due_at = task.run_after and task.run_after.astimezone()
        call = Call(task.module_path, normalize_json(args), normalize_json(kwargs), time.time())
        call.run_after = None if due_at is None else due_at.timestamp()
        return TaskQueue(self, task.queue_name, self._options).add(call, due_at)

    def get_result(self, result_id: str) -> Any:
        try:
            name, job_id = split_result_id(str(result_id))
            queue = TaskQueue(self, name, self._options)
        except ValueError:
            raise tasks.exceptions.TaskResultDoesNotExist(result_id) from None
        if (result := queue.read(job_id)) is None:
            raise tasks.exceptions.TaskResultDoesNotExist(result_id)
        return result

    def check(self, **kwargs: Any) -> list[Any]:
        try:
            scheduled_tasks(self.alias, self._options)
        except ImproperlyConfigured as error:
            return [checks.Error(str(error), id="kvtwist.E001")]
        return []
