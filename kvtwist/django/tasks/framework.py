"""Django's tasks: ``django.tasks`` from Django 6 on, and before that the backport ``django-tasks``.

`tasks` has the names of ``django.tasks`` in both cases, and is ``None`` if there is neither.
"""

from __future__ import annotations

import re
import sys
from datetime import datetime
from importlib import metadata
from types import SimpleNamespace
from typing import Any, Final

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

BACKPORT_VERSION_MIN: Final = (0, 12)
"""Earlier releases name some states and classes differently."""


def _backport_version() -> tuple[int, ...]:
    try:
        return tuple(map(int, re.findall(r"\d+", metadata.version("django-tasks"))[:2]))
    except metadata.PackageNotFoundError:
        return ()


_LOCAL_ERRORS: dict[str, str] = {}
"""The backport's path of each exception class, by Django's path, which is stored."""

if django.VERSION >= (6,):
    from django import tasks
    from django.tasks import Task
    from django.tasks.backends.base import BaseTaskBackend
    from django.utils.json import normalize_json
elif _backport_version() >= BACKPORT_VERSION_MIN:
    import django_tasks
    from django_tasks import base, exceptions, signals
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import Task
    from django_tasks.utils import normalize_json

    _errors = {  # in 0.12, the first two names end in "Error"
        name: getattr(exceptions, name, None) or getattr(exceptions, f"{name}Error")
        for name in (
            "InvalidTask",
            "InvalidTaskBackend",
            "TaskResultDoesNotExist",
            "TaskResultMismatch",
        )
    }
    _LOCAL_ERRORS = {
        f"django.tasks.exceptions.{name}": f"{kind.__module__}.{kind.__name__}"
        for name, kind in _errors.items()
    }
    tasks = SimpleNamespace(
        **{name: getattr(django_tasks, name) for name in django_tasks.__all__},
        base=base,
        exceptions=SimpleNamespace(**_errors),
        signals=signals,
    )
else:
    BaseTaskBackend = Task = object
    tasks = normalize_json = None


class PicklableTask(Task):  # type: ignore[misc]
    """A task that can be unpickled even in a program that imports Twisted's services itself.

    Django pickles a task by a class method, which those break (`kvtwist.runtime.twisted_services`).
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
            "or install their backport with `pip install 'django-tasks>=0.12'`"
        )


def stored_error_path(kind: type[BaseException]) -> str:
    """Return the path of an exception class, as readers on any Django can resolve it."""
    path = f"{kind.__module__}.{kind.__qualname__}"
    return next((stored for stored, local in _LOCAL_ERRORS.items() if local == path), path)


def local_error_path(stored: str) -> str:
    return _LOCAL_ERRORS.get(stored, stored)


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
    path: str,
    backend: str,
    queue_name: str | None,
    run_after: datetime | None = None,
    may_import: bool = True,
) -> Any:
    """Import a ``Task`` as *backend* runs it: without a priority that it has for another one.

    :param may_import: if not, a task that is not loaded yet only has the names of the real one.
    """
    changes = {"backend": backend, "queue_name": queue_name, "run_after": run_after, "priority": 0}
    module, _, name = path.rpartition(".")
    task = find_task(path) if may_import else vars(sys.modules.get(module) or object).get(name)
    if isinstance(task, Task):
        return task.using(**changes)

    def function(*args: Any, **kwargs: Any) -> Any:
        return find_task(path).call(*args, **kwargs)

    function.__module__, function.__name__, function.__qualname__ = module, name, name
    return PicklableTask(func=function, takes_context=False, **changes)
