"""An app with a receiver, as an admin page for tasks has one."""

import asyncio
import os
import sys
import threading

from django.apps import AppConfig
from django.db import connection

from tests.django_tasks.framework import signals


def finished(task_result, **_):
    if task_result.backend == "watched":
        assert asyncio._get_running_loop() is None
        connection.ensure_connection()
        errors = [each.exception_class.__name__ for each in task_result.errors]
        names = task_result.id, task_result.task.module_path, task_result.status
        words = "finished:", *names, *errors, sys.exc_info()[0].__name__
        # One write: `print` makes one for each word, between which another thread can write.
        os.write(sys.stdout.fileno(), f"{' '.join(words)}\n".encode())
        if os.environ.get("RECEIVER_HANGS"):
            threading.Event().wait()


class MonitorConfig(AppConfig):
    name, label = "tests.django_tasks", "monitor"

    def ready(self):
        signals.task_finished.connect(finished)
