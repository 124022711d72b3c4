"""The parts of Django that exist only from version 6 on."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

__all__ = [
    "BaseTaskBackend",
    "PicklableTask",
    "find_task_for",
    "normalize_json",
    "require_tasks",
    "tasks",
]

if django.VERSION >= (6,):
    from django import tasks
    from django.tasks import Task
    from django.tasks.backends.base import BaseTaskBackend
    from django.utils.json import normalize_json
else:
    BaseTaskBackend = Task = object
    tasks = normalize_json = None


class PicklableTask(Task):  # type: ignore[misc]
    """A task that can be unpickled even in a program that imports Twisted's services itself.

    Django pickles a task by a class method, which those break (`kvtwist.twisted_services`).
    """

    def __reduce__(self) -> tuple[Any, ...]:
        names = ("backend", "priority", "queue_name", "run_after")
        return _restored, (self.module_path, {name: getattr(self, name) for name in names})


def _restored(path: str, changes: dict[str, Any]) -> Any:
    return find_task(path).using(**changes)


def require_tasks() -> None:
    if tasks is None:
        raise ImproperlyConfigured(
            f"tasks need Django 6 or later, but this is Django {django.get_version()}: upgrade, "
            "or run your own handler with `kvcli queue work MODULE:FUNCTION QUEUE`"
        )


def find_task(path: str) -> Any:
    """Import a ``Task``. The path may come from a job, which must not run any other function.

    :raises InvalidTask: if there is no task at *path*.
    """
    try:
        # To import the ``__main__`` of a package would run its program.
        found = None if ".__main__." in path else import_string(path)
    except (ImportError, TypeError, ValueError) as error:
        raise tasks.exceptions.InvalidTask(f"cannot import the task {path!r}: {error}") from error
    if not isinstance(found, Task):
        raise tasks.exceptions.InvalidTask(f"{path!r} is not a task: decorate it with @task")
    return found


def find_task_for(
    path: str, backend: str, queue_name: str | None, run_after: datetime | None = None
) -> Any:
    """Import a ``Task`` as *backend* runs it: without a priority that it has for another one."""
    return find_task(path).using(
        backend=backend, queue_name=queue_name, run_after=run_after, priority=0
    )
