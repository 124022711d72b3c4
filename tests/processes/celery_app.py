"""The application of real Celery workers. Tasks append to the file ``notes`` of their directory."""

import json
import os
import time
from pathlib import Path

from celery import Celery
from kombu import Exchange, Queue
from kombu.common import Broadcast

import kvtwist.celery  # noqa: F401

NEWS = Exchange("news", type="topic")
ROUTED = (
    Queue("celery"),
    Queue("sport", NEWS, "sport.#"),
    Queue("urgent", NEWS, "*.urgent"),
    Broadcast("everyone"),
)


def note(kind, label, request):
    line = json.dumps([kind, label, request.hostname.partition("@")[0], os.getpid(), time.time()])
    with open("notes", "a") as notes:
        notes.write(line + "\n")


def make_app(url, is_routed=False, **settings):
    app = Celery("shop", broker=url, backend=url, set_as_current=False)
    app.conf.update(settings, task_queues=ROUTED if is_routed else None)

    def task(name, **options):
        return app.task(name=name, shared=False, lazy=False, **options)

    @task("add")
    def add(a, b):
        return a + b

    @task("total")
    def total(numbers):
        return sum(numbers)

    def run(self, label, gate=None, seconds=0):
        """Wait until the file *gate* exists, and return *label*."""
        note("began", label, self.request)
        time.sleep(seconds)
        while gate and not Path(gate).exists():
            time.sleep(0.05)
        note("ended", label, self.request)
        return label

    task("early", bind=True)(run)
    task("late", bind=True, acks_late=True, reject_on_worker_lost=True)(run)

    @task("flaky", bind=True)
    def flaky(self, retries):
        if self.request.retries < retries:
            raise self.retry(countdown=0.1)
        return self.request.retries

    return app


app = make_app("kvtwist://", **json.loads(os.environ.get("SHOP_SETTINGS", "{}")))
