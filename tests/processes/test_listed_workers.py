"""Each kind of worker process lists itself, until it exits."""

import signal
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from kvtwist.workers.reporter import TTL_SECONDS
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes

APPLICATION = """
def plain(job):
    assert job.value == b"good"

async def coroutine(job):
    plain(job)
"""


class ListedWorkerTests(SynchronousTestCase):
    def test_all_pools(self):
        processes = Processes(1)
        self.addCleanup(processes.close)
        processes.found()
        kv = self.enterContext(Client(processes.peers, timeout_seconds=15))
        directory = self.enterContext(TemporaryDirectory())
        Path(directory, "app.py").write_text(APPLICATION)
        command = ("sh", "-c", 'cd "$0" && exec "$@"', directory, *KVCLI)
        command += (f"--peers={processes.peers}", "queue", "work")
        command += ("--attempts=1", "--no-strict-attempts")
        for name, *words in (
            ("threads", "--pool=thread", "app:plain"),
            ("tasks", "app:coroutine"),
            ("children", "--pool=process", "app:plain"),
        ):
            jobs, end = kv.queue(name), time.monotonic() + 3 * SECONDS_MAX
            for value in ("good", "bad", "good"):
                jobs.put(value)
            worker = processes.run((*command, *words, name), name)
            while [(each.finished, each.failed, each.busy) for each in jobs.workers()] != [
                (2, 1, 0)
            ]:
                self.assertLess(time.monotonic(), end, worker.output)
                time.sleep(0.05)
            worker.signal(signal.SIGTERM)
            self.assertEqual(worker.wait(), 0, worker.output)
            end = time.monotonic() + TTL_SECONDS / 2
            while jobs.workers():  # the exit does not wait for a slow node's answer
                self.assertLess(time.monotonic(), end)
                time.sleep(0.05)
