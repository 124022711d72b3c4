"""Recognizes the jobs of `kvtwist.celery`, without importing Celery."""

from __future__ import annotations

import json
import re
from contextlib import suppress


def read_call(value: bytes) -> tuple[str, str] | None:
    """Return the name of a job's task and its arguments, or ``None`` if it is no task of Celery.

    The arguments are those for Celery's own logs, in which an application can hide secrets.
    """
    if value.startswith(b'{"task":'):
        with suppress(ValueError, RecursionError, KeyError, TypeError, AttributeError):
            headers = json.loads(value)["headers"]
            args = re.sub(r"(?s)^[(\[](.*?),?[)\]]$", r"\1", headers["argsrepr"])
            words = args, headers["kwargsrepr"].removeprefix("{}")
            return str(headers["task"]), ", ".join(filter(None, words))
    return None
