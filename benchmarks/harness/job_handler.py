"""The application that ``kvcli queue work`` imports in the benchmark beside other queues."""

from __future__ import annotations

import logging

from harness.job_starts import note_start, wait_for_go
from kvtwist.blocking import Job

logging.getLogger("kvtwist").setLevel(logging.ERROR)  # as for RQ


def handle(job: Job) -> None:
    wait_for_go()
    note_start(job.value)
