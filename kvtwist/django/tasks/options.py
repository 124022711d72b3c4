"""Checks a backend's entry in the setting ``TASKS``."""

from __future__ import annotations

from collections.abc import Collection, Generator, Mapping
from contextlib import contextmanager
from math import inf
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from kvtwist.client.operations import Duration, check_arguments, checked_seconds
from kvtwist.client.queues.jobs import RESULT_TTL_SECONDS
from kvtwist.client.queues.model.policy import checked_delay
from kvtwist.client.queues.queue import checked_queue
from kvtwist.client.queues.scheduling.times import checked_name, checked_schedule
from kvtwist.django.clients import site_prefix
from kvtwist.django.tasks.framework import find_task_for, normalize_json, tasks
from kvtwist.django.tasks.records import Call, encoded


class Options(NamedTuple):
    """The keys of ``OPTIONS``, with their defaults. `site_prefix` precedes that of `prefix`."""

    attempts_max: int | None = 1
    backoff: Duration | tuple[Duration, ...] | None = None
    strict_attempts: bool | None = None
    result_ttl_seconds: Duration = RESULT_TTL_SECONDS
    prefix: str = "django:"
    schedules: Mapping[str, Any] = {}
    keep_event_loops: bool = False
    unknown_task_seconds: float = 900
    on_commit: bool = True
    jitter: float = 0.5


class ScheduledTask(NamedTuple):
    """The name of a task queue, and the arguments of its ``repeat``."""

    queue_name: str
    name: str
    schedule: Any
    value: bytes
    keywords: Mapping[str, bool]


def checked_options(alias: str, params: Mapping[str, Any]) -> Options:
    with _setting(alias, "QUEUES"):
        names = params.get("QUEUES", ())
        if isinstance(names, str) or not all(isinstance(each, str) for each in names):
            raise TypeError(f"expected a list of names, not {names!r}")
    with _setting(alias, "OPTIONS"):
        given = _checked_keys(params.get("OPTIONS", {}), Options._fields)
        options = Options(prefix=site_prefix() + Options().prefix)._replace(**given)
        _check_type("prefix", options.prefix, str, "a string")
        _check_type("keep_event_loops", options.keep_event_loops, bool, "True or False")
        _check_type("on_commit", options.on_commit, bool, "True or False")
        _check_type("schedules", options.schedules, Mapping, "a dictionary")
        seconds = checked_seconds("unknown_task_seconds", options.unknown_task_seconds)
        if not 0 <= seconds < inf:
            raise ValueError(f"unknown_task_seconds is finite and at least 0, not {seconds:g}")
        _, policy = checked_queue(
            f"{options.prefix}default",
            options.attempts_max,
            options.backoff,
            options.strict_attempts,
            options.jitter,
        )
        if not checked_delay(options.result_ttl_seconds, "result_ttl_seconds"):
            raise ValueError(f"result_ttl_seconds is more than 0, not {options.result_ttl_seconds}")
    return options._replace(backoff=policy.pauses_seconds or None, unknown_task_seconds=seconds)


def scheduled_tasks(alias: str, options: Options) -> list[ScheduledTask]:
    """This imports the tasks, whose decorators need the backend. So its constructor cannot."""
    return [_scheduled_task(alias, *each) for each in options.schedules.items()]


def _scheduled_task(alias: str, name: str, given: object) -> ScheduledTask:
    with _setting(alias, "OPTIONS", "schedules", name):
        checked_name(name)
        entry = _checked_keys(
            given, ("task", "schedule", "args", "kwargs", "queue_name", "overlap")
        )
        if missing := {"task", "schedule"} - entry.keys():
            raise ValueError(f"the key {min(missing)!r} is missing")
        path, args, kwargs = entry["task"], entry.get("args", []), entry.get("kwargs", {})
        _check_type("task", path, str, "a dotted path")
        _check_type("args", args, (list, tuple), "a list")
        _check_type("kwargs", kwargs, Mapping, "a dictionary")
        overlap = entry.get("overlap", True)
        _check_type("overlap", overlap, bool, "True or False")
        checked_schedule(entry["schedule"])
        task = find_task_for(path, alias, entry.get("queue_name"))
        context = [None] if task.takes_context else []
        check_arguments(task.func, [*context, *args], kwargs)
        value = encoded(Call(path, normalize_json(args), normalize_json(kwargs)))
        return ScheduledTask(task.queue_name, name, entry["schedule"], value, {"overlap": overlap})


def _check_type(name: str, value: object, kind: type | tuple[type, ...], what: str) -> None:
    if not isinstance(value, kind):
        raise TypeError(f"{name} is {what}, not {type(value).__name__}")


def _checked_keys(given: object, known: Collection[str]) -> Mapping[str, Any]:
    if not isinstance(given, Mapping):
        raise TypeError(f"expected a dictionary, not {type(given).__name__}")
    for key in given:
        if key not in known:
            raise ValueError(f"there is no key {key!r}, only {', '.join(known)}")
    return given


@contextmanager
def _setting(*keys: str) -> Generator[None]:
    try:
        yield
    except (TypeError, ValueError, tasks.exceptions.InvalidTask) as error:
        place = "".join(f"[{key!r}]" for key in keys)
        raise ImproperlyConfigured(f"TASKS{place}: {error}") from error
