"""What the broker and the backend remember for the life of a process."""

from __future__ import annotations

import logging
from functools import lru_cache

log = logging.getLogger("kvtwist.celery")

is_worker = False
"""Whether this process is a Celery worker, or a child of one."""


@lru_cache(maxsize=1024)
def warn_once(text: str) -> None:
    log.warning("%s", text)
