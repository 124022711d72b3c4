"""The table of `kvtwist.django.tasks.outbox`."""

from typing import Any, Final
from weakref import WeakSet

from django.db import models
from django.db.backends.signals import connection_created

CONNECTIONS: Final = WeakSet[Any]()
"""Those of all threads. This is here because Django imports the models before it connects."""


class PendingTask(models.Model):  # type: ignore[misc]
    """A task that was enqueued in an SQL transaction, and may not be in the cluster yet."""

    id = models.CharField(primary_key=True, max_length=30)  # the job's, which begins with the time
    queue = models.TextField()  # with the prefix, which keeps sites and backends apart
    value = models.TextField()
    due_seconds = models.FloatField(null=True)
    is_once = models.BooleanField()  # the producer has declared that it runs at most once

    class Meta:
        """No user edits these rows."""

        default_permissions = ()


def _remember(connection: Any, **_: Any) -> None:
    CONNECTIONS.add(connection)


connection_created.connect(_remember)
