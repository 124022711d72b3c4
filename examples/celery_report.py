"""A report that only one worker makes at a time, with Celery::

    pip install celery
    export KVTWIST_PEERS=:8001,:8002,:8003
    celery --workdir examples --app celery_report worker

    celery --workdir examples --app celery_report call celery_report.make_report --args '["monday"]'

Celery may start a task twice. The second worker gets `LockTaken`. A worker that has lost the lock
cannot save its report any more.
"""

import os

from celery import Celery

import kvtwist.celery  # noqa: F401
from kvtwist.blocking import Client
from kvtwist.errors import LockTaken

app = Celery("celery_report", broker="kvtwist://")
# Celery forks its workers. Each of them gets its own connections with its first request.
kv = Client(os.environ.get("KVTWIST_PEERS", ":8001,:8002,:8003"))


@app.task(throws=(LockTaken,))
def make_report(day):
    """Count the orders of a day. Their keys begin with ``order:monday:``, for example."""
    with kv.lock(f"{{report:{day}}}:lock", wait_seconds=0) as held:
        orders = sum(1 for _ in kv.scan(f"order:{day}:"))
        kv.put(f"{{report:{day}}}", f"{orders} orders", held=held)
