"""The application that ``celery worker`` imports in the benchmark beside other queues."""

from __future__ import annotations

from typing import Any

from celery import Celery

import kvtwist.celery  # noqa: F401
from harness.job_starts import note_start, wait_for_go

TASK = "handle"


def handle(value: str) -> None:
    wait_for_go()
    note_start(value)


def new_app(**settings: Any) -> Any:
    made = Celery(**settings)
    made.task(handle, name=TASK, shared=False)
    return made


app = new_app()
