"""``manage.py kvworker``: the worker of ``kvcli queue work``, for Django's tasks."""

from __future__ import annotations

from argparse import ArgumentParser
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from kvtwist.core.units import parse_duration
from kvtwist.django.tasks import KvtwistBackend
from kvtwist.django.tasks.framework import require_tasks, tasks
from kvtwist.django.tasks.options import scheduled_tasks
from kvtwist.django.tasks.queues import TaskQueue
from kvtwist.errors import KvtwistError
from kvtwist.recipes.queues.working.taking import CLAIM_TTL_SECONDS
from kvtwist.recipes.queues.working.worker import GRACE_SECONDS
from kvtwist.workers.group import WorkerFailed
from kvtwist.workers.options import parse_concurrency
from kvtwist.workers.plan import Consumer, QueueSchedule, checked_consumer, checked_schedules
from kvtwist.workers.process import configure_logging, limit_exit, serve


class Command(BaseCommand):  # type: ignore[misc]
    """Retries and schedules have no flags, because they are in the backend's ``OPTIONS``."""

    help = "Run the tasks and schedules of a kvtwist task backend, until SIGTERM or Ctrl-C."

    def add_arguments(self, parser: ArgumentParser) -> None:
        add = parser.add_argument
        add("queues", nargs="*", metavar="QUEUE", help="Default: all QUEUES of the backend.")
        add("--backend", default="default", help="An entry of TASKS. Default: %(default)s.")
        add(
            "--concurrency",
            action="append",
            default=[],
            metavar="[QUEUE=]N",
            help="How many tasks of each queue, or of QUEUE, run at once. Default: 1.",
        )
        add("--job-timeout", type=duration, help="Fail an attempt after this time, such as 5m.")
        add(
            "--grace",
            type=duration,
            default=GRACE_SECONDS,
            help="How long running tasks get after SIGTERM. Default: %(default)gs.",
        )
        add(
            "--claim-ttl",
            type=duration,
            default=CLAIM_TTL_SECONDS,
            help="When other workers get the tasks of a crashed worker. Default: %(default)gs.",
        )
        add("--until-empty", action="store_true", help="Exit when no task is due; no schedules.")

    def run_from_argv(self, argv: list[str]) -> None:
        """Unlike with ``call_command``, the process is ours to end."""
        try:
            super().run_from_argv(argv)
        except BaseException:
            limit_exit(1)
            raise
        limit_exit(0)

    def execute(self, *args: Any, **options: Any) -> None:
        try:
            require_tasks()
            super().execute(*args, **options)  # its checks make the backends
        except (ImproperlyConfigured, KvtwistError, WorkerFailed) as error:
            raise CommandError(str(error)) from error

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            consumers, schedules = _plan(options)
        except (TypeError, ValueError) as error:
            raise CommandError(str(error)) from error
        if options["verbosity"] and self._called_from_command_line:
            configure_logging()
        serve(consumers, schedules)


def duration(text: str) -> float:
    """argparse shows this function's name in its error."""
    return parse_duration(text)


def _plan(options: dict[str, Any]) -> tuple[list[Consumer], list[QueueSchedule]]:
    alias = options["backend"]
    backend = tasks.task_backends[alias] if alias in settings.TASKS else None
    if not isinstance(backend, KvtwistBackend):
        raise ValueError(f"TASKS[{alias!r}] needs the BACKEND kvtwist.django.tasks.KvtwistBackend")
    if not (names := options["queues"] or sorted(backend.queues)):
        raise ValueError(f"TASKS[{alias!r}]['QUEUES'] is empty: name the queues as arguments")
    queues = {name: TaskQueue(backend, name, backend._options) for name in names}
    given = options["concurrency"]  # call_command passes a number on as it is
    slots = parse_concurrency(given if isinstance(given, list) else [str(given)], names)
    consumers = [
        checked_consumer(
            queue.jobs,
            queue.run,
            concurrency=slots[name],
            ttl_seconds=options["claim_ttl"],
            timeout_seconds=options["job_timeout"],
            grace_seconds=options["grace"],
            until_empty=options["until_empty"],
        )
        for name, queue in queues.items()
    ]
    schedules = [
        each for each in scheduled_tasks(alias, backend._options) if each.queue_name in queues
    ]
    return consumers, checked_schedules(schedules, lambda name: queues[name].jobs)
