"""Starts Celery's programs for `tests.processes.celery_app`, and sends tasks to them."""

import json
import sys
import time
from collections import Counter
from contextlib import closing
from itertools import count
from typing import NamedTuple

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.celery import clients
from tests.processes.celery_app import make_app
from tests.processes.nodes import Processes

SECONDS_MAX = 60.0
"""A limit against hangs."""


class Note(NamedTuple):
    kind: str
    label: object
    worker: str
    pid: int
    at: float


class Site:
    """:ivar settings: of all its programs."""

    def __init__(self, processes, peers, **settings):
        self._processes, self._peers, self._numbers = processes, peers, count()
        self._others = {*clients._clients}
        self.directory, self.settings = processes.directory, settings
        self.app = make_app(f"kvtwist://?peers={peers}", **settings)
        self.tasks = self.app.tasks
        self.kv = Client(peers, timeout_seconds=SECONDS_MAX)

    def close(self):
        self.app.close()
        self.kv.close()
        for name in clients._clients.keys() - self._others:
            clients._clients.pop(name).close()

    def celery(self, *arguments, **settings):
        variables = (
            f"KVTWIST_PEERS={self._peers}",
            f"SHOP_SETTINGS={json.dumps(self.settings | settings)}",
        )
        program = sys.executable, "-m", "celery", "--app=tests.processes.celery_app:app"
        name = f"{arguments[0]}-{next(self._numbers)}"
        return self._processes.run(("env", *variables, *program, *arguments), name)

    def start(self, name, *options, **settings):
        """Start a worker, by default with two pool children."""
        usual = f"--hostname={name}@shop", "--concurrency=2", "--loglevel=info"
        return self.celery("worker", *usual, *options, **settings)

    def queue(self, name="celery"):
        return self.kv.with_prefix("celery:").queue(name)

    def notes(self, kind):
        path = self.directory / "notes"
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [each for line in lines if (each := Note(*json.loads(line))).kind == kind]

    def labels(self, kind):
        return Counter(each.label for each in self.notes(kind))

    def open(self, gate):
        (self.directory / gate).touch()


class CeleryCase(SynchronousTestCase):
    def found(self, nodes=1, **settings):
        """Start default nodes."""
        self.processes = self.enterContext(closing(Processes(nodes, groups=None)))
        for node in [self.processes.start(each + 1) for each in range(nodes)]:
            node.wait_for("bootstrapped cluster", SECONDS_MAX)
        self.site = Site(self.processes, self.processes.peers, **settings)
        self.addCleanup(self.site.close)
        self.app, self.jobs = self.site.app, self.site.queue()
        self.add, self.early, self.late = map(self.site.tasks.get, ("add", "early", "late"))

    def ready(self, *workers):
        for each in workers:
            each.wait_for(r"@shop ready\.", SECONDS_MAX)
        return workers

    def worker(self, name, *options, **settings):
        return self.ready(self.site.start(name, *options, **settings))[0]

    def until(self, look, expected=True, seconds=SECONDS_MAX):
        end = time.monotonic() + seconds
        while (seen := look()) != expected:
            if time.monotonic() > end:
                self.fail(f"{seen!r} is not {expected!r}\n{self.outputs()}")
            time.sleep(0.1)

    def until_begun(self, tasks):
        self.until(lambda: len(self.site.notes("began")), tasks)

    def states(self, queue="celery"):
        """The number of jobs in each state that has any."""
        stats = self.site.queue(queue).stats()._asdict()
        return {s: stats[s] for s in ("waiting", "delayed", "running", "dead") if stats[s]}

    def result(self, result):
        try:
            return result.get(timeout=SECONDS_MAX)
        except Exception as error:
            error.add_note(self.outputs())
            raise

    def assert_ends(self, worker, status=0, seconds=SECONDS_MAX):
        self.assertTrue(worker.ends_within(seconds), worker.output)
        self.assertEqual(worker.status, status, worker.output)

    def assert_quiet(self, worker):
        self.assertNotRegex(worker.output, "Traceback|: (ERROR|CRITICAL|WARNING)/")

    def outputs(self):
        paths = sorted(self.site.directory.glob("worker-*.out"))
        return "\n".join(f"== {each.name}\n{each.read_text()[-4000:]}" for each in paths)
