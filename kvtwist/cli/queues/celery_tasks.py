"""Recognizes the jobs of `kvtwist.celery`, without importing Celery."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from kvtwist.client.queues.queue import Queue


def read_call(value: bytes) -> tuple[str, str] | None:
    """Return the name of a job's task and its arguments, or ``None`` if it is no task of Celery.

    The arguments are those for Celery's own logs, in which an application can hide secrets.
    """
    with suppress(KeyError, TypeError, AttributeError):
        headers = _headers(value)
        args = re.sub(r"(?s)^[(\[](.*?),?[)\]]$", r"\1", headers["argsrepr"])
        words = args, headers["kwargsrepr"].removeprefix("{}")
        return str(headers["task"]), ", ".join(filter(None, words))
    return None


async def job_of_task(queue: Queue, name: bytes, given: str) -> str | None:
    """Return the id of a job whose task has the id *given*, unless a job has that id itself.

    A retry has the id of its task, so that cannot be the job's. This reads the whole queue.
    """
    from kvtwist.client.queues.inspection import version_of_value
    from kvtwist.client.queues.model.layout import shown, stored

    source = queue._source
    if b"celery:" not in name or await version_of_value(source, stored(given)):
        return None
    prefix = source.layout.data(b"")
    async for item in source.kv.scan(prefix):
        if _headers(item.value).get("id") == given:
            return shown(item.key.removeprefix(prefix))
    return None


def _headers(value: bytes) -> dict[str, Any]:
    if value.startswith(b'{"task":'):
        with suppress(ValueError, RecursionError, KeyError, TypeError):
            return dict(json.loads(value)["headers"])
    return {}
