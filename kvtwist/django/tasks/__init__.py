"""A backend for ``django.tasks``. See docs/guides/django-tasks.md.

An enqueued task is a job, and a failed task is a dead letter. This package can be imported with
Django 5 too, because Celery imports the module ``tasks`` of each installed app.
"""

from kvtwist.django.tasks.backend import KvtwistBackend

__all__ = ["KvtwistBackend"]
