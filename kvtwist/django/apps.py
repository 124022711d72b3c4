"""The app ``kvtwist.django``, which provides ``manage.py kvworker``."""

import django
from django.apps import AppConfig


class KvtwistConfig(AppConfig):  # type: ignore[misc]
    """Without this class, the app's label would be ``django``."""

    name = "kvtwist.django"
    label = verbose_name = "kvtwist"

    def ready(self) -> None:
        """Let ``manage.py check`` see the schedules: importing Django's tasks adds their check."""
        if django.VERSION >= (6,):
            from django import tasks  # noqa: F401
