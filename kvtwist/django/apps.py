"""The app ``kvtwist.django``, which provides ``manage.py kvworker``."""

import sys

import django
from django.apps import AppConfig
from django.core import checks

from kvtwist.django.checks import check_session_engine, redirect_tests

if sys.argv[1:2] == ["kvworker"]:
    # This is the first code of ours that Django runs, before it loads any models.
    from kvtwist.workers import child_invocation

    if child_invocation.has("kvworker"):
        child_invocation.leave_pid_1()


class KvtwistConfig(AppConfig):  # type: ignore[misc]
    """Without this class, the app's label would be ``django``."""

    name = "kvtwist.django"
    label = verbose_name = "kvtwist"

    def ready(self) -> None:
        """Let ``manage.py check`` see the schedules: importing Django's tasks adds their check."""
        checks.register(check_session_engine, checks.Tags.caches)
        checks.register(redirect_tests)
        redirect_tests()
        if django.VERSION >= (6,):
            from django import tasks  # noqa: F401
