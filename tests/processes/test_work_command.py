"""``kvcli queue work`` as a process, with real signals."""

import signal
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import KVCLI, Processes

APPLICATION = """
import asyncio, threading
from kvtwist import aio, blocking
from kvtwist.workers import plan, process

plan.HANG_SECONDS = process.EXIT_SECONDS = 0.5
kv, async_kv = blocking.Client(), aio.Client()

def plain(job):
    print(f"began {job.value.decode()}\\n", end="", flush=True)
    kv.queue("gates").wait(job.value.decode())
    kv.put("fenced", "", held=job)

async def task(job):
    print("began", job.value.decode(), flush=True)
    await async_kv.queue("gates").wait(job.value.decode())
    await async_kv.put("fenced", "", held=job)

def hang(job):
    threading.Thread(target=threading.Event().wait, daemon=False).start()
    threading.Event().wait()

def leave_a_thread(job):
    process.EXIT_SECONDS = 600
    threading.Thread(target=outlive_the_worker, daemon=False).start()

def outlive_the_worker():
    threading.main_thread().join()
    print("the exit waits", flush=True)
    threading.Event().wait()

def time_out(_):
    raise TimeoutError

TYPED = {kv.queue("q", attempts_max=1).typed(int, int): lambda job: job.done(result=job.value + 1)}
TICKS = [("q", "tick", 0.2, "tick")]
BROKEN = [("q", "broken", lambda _: 1 / 0, "")]
SLOW = [("q", "slow", time_out, "")]
"""


class WorkCommandTests(SynchronousTestCase):
    def setUp(self):
        self.directory, self.numbers = Path(self.enterContext(TemporaryDirectory())), count()
        (self.directory / "app.py").write_text(APPLICATION)
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=60))

    def work(self, line):
        in_directory = ("sh", "-c", 'cd "$0" && exec "$@"', str(self.directory))
        words = (f"--peers={self.processes.peers}", "queue", "work", *line.split())
        return self.processes.run((*in_directory, *KVCLI, *words), f"work-{next(self.numbers)}")

    def assert_ends(self, worker, code, text):
        self.assertEqual(worker.wait(), code, worker.output)
        self.assertIn(text, worker.output)

    def test_one_signal_lets_jobs_finish_and_a_second_gives_them_back(self):
        gates = self.kv.queue("gates")
        for handler in ("plain", "task"):
            for name in "ab":
                gates.put("", id=name)
                self.kv.queue(name).put(name, id=name)
            worker = self.work(f"app:{handler} a b --grace 1h")
            worker.wait_for("began a")
            worker.wait_for("began b")
            worker.signal(signal.SIGTERM)
            worker.wait_for("stopping")
            gates.cancel("a")
            self.kv.queue("a").wait("a", timeout_seconds=60)
            worker.signal(signal.SIGINT)
            self.assert_ends(worker, 0, "the job 'a' of the queue 'a', attempt 1, has ended")
            self.assertIn(self.kv.queue("b").show("b").state, ("waiting", "delayed"))
            self.assertNotIn("Traceback", worker.output)

    def test_schedules_run_and_a_broken_one_stops_everything(self):
        for handler in ("plain", "task"):
            worker = self.work(f"app:{handler} q --schedules app:TICKS")
            worker.wait_for("began tick")
            worker.signal(signal.SIGTERM)
            self.assert_ends(worker, 0, "working on the queue 'q'")
            broken = self.work(f"app:{handler} q --schedules app:BROKEN")
            self.assert_ends(broken, 1, "ZeroDivisionError")

    def test_a_timeout_in_a_schedule_has_its_traceback(self):
        worker = self.work("app:plain q --schedules app:SLOW")
        self.assert_ends(worker, 1, "has stopped the worker: TimeoutError")
        self.assertIn("in time_out", worker.output)

    def test_a_signal_during_the_import_or_the_exit(self):
        (self.directory / "slow.py").write_text("import time; print('importing'); time.sleep(600)")
        for number in (signal.SIGTERM, signal.SIGINT):
            self.kv.queue("q").put("")
            for line, text in (
                ("slow:handle q", "importing"),
                ("app:leave_a_thread q --until-empty", "the exit waits"),
            ):
                worker = self.work(line)
                worker.wait_for(text)
                worker.signal(number)
                self.assertEqual(worker.wait(), 0, worker.output)

    def test_hanging_threads_end_the_process(self):
        self.kv.queue("q").put("")
        worker = self.work("app:hang q idle --job-timeout 0.1 --backoff 0")
        self.assert_ends(worker, 1, "all handlers of the queue 'q' hang")

    def test_a_queue_object_brings_its_types_and_attempts(self):
        jobs = self.kv.queue("q")
        good, bad = jobs.put("1"), jobs.put("one")
        self.assert_ends(self.work("app:TYPED --until-empty"), 0, "dead letter")
        self.assertEqual((jobs.result(good), jobs.show(bad).state), (b"2", "dead"))

    def test_mistakes_are_explained(self):
        self.kv.with_prefix("p/").queue("q").put("x")
        self.assert_ends(self.work("app:plain p/q --until-empty"), 2, "add --prefix='p/'")
        self.assert_ends(self.work("app:plain p/q --until-empty --prefix p/"), 0, "began x")
        (self.directory / "app.py").write_text("import absent")
        self.assert_ends(self.work("app:plain q"), 2, 'app.py", line 1')
