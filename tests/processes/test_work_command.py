"""``kvcli queue work`` as a process, with real signals."""

import signal
import subprocess
import sys
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import KVCLI, Processes

APPLICATION = """
import asyncio, atexit, os, signal, subprocess, threading, time
from contextlib import suppress
from kvtwist.errors import JobFailed
from kvtwist import aio, blocking
from kvtwist.workers import plan, process

plan.HANG_SECONDS = process.EXIT_SECONDS = 0.5
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
kv, async_kv = blocking.Client(), aio.Client()

def plain(job):
    print(f"began {job.value.decode()}\\n", end="", flush=True)
    with suppress(JobFailed):  # a cancel opens the gate
        kv.queue("gates").wait(job.value.decode())
    kv.put("fenced", "", held=job)

async def task(job):
    print("began", job.value.decode(), flush=True)
    with suppress(JobFailed):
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

def leave_daemons(job):
    process.EXIT_SECONDS = 2
    atexit.register(print, "the hook runs")
    late = lambda: (threading.main_thread().join(), time.sleep(0.2), print("mail sent"))
    threading.Thread(target=late).start()
    threading.Thread(target=threading.Event().wait, name="endless").start()
    threading.Thread(target=threading.Event().wait, name="declared", daemon=True).start()

async def rows():
    try:
        yield
    finally:
        await asyncio.sleep(0)
        print("generator closed")

async def leave_tasks(job, kept=[]):
    kept += rows(), asyncio.create_task(asyncio.sleep(600))
    await anext(kept[0])

def leave_an_orphan(job):
    shell = subprocess.run("sleep 0.1 & echo $!; exit 7", shell=True, capture_output=True)
    while os.path.exists(f"/proc/{int(shell.stdout)}"):
        time.sleep(0.01)
    print("reaped, and the code is", shell.returncode)
    os.kill(1, 15)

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

    def work(self, line, wrapper=()):
        in_directory = ("sh", "-c", 'cd "$0" && exec "$@"', str(self.directory), *wrapper)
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
                ("app:leave_a_thread q --pool thread --until-empty", "the exit waits"),
            ):
                worker = self.work(line)
                worker.wait_for(text)
                worker.signal(number)
                self.assertEqual(worker.wait(), 0, worker.output)

    def test_hanging_threads_end_the_process(self):
        self.kv.queue("q").put("")
        worker = self.work("app:hang q idle --pool thread --job-timeout 0.1 --backoff 0")
        self.assert_ends(worker, 1, "all handlers of the queue 'q' hang")
        self.assertIn("attempt 1, whose thread runs on, has failed", worker.output)
        self.assertIn("the exit cuts off threads or atexit hooks", worker.output)

    def test_sighup_waits_for_jobs_beyond_the_grace_time(self):
        gates = self.kv.queue("gates")
        for handler in ("plain", "task"):
            jobs = self.kv.queue(handler)
            for name in "abc":
                gates.put("", id=name)
                jobs.put(name, id=name)
            worker = self.work(f"app:{handler} {handler} --grace 0 --concurrency 2")
            worker.wait_for("began a")
            worker.wait_for("began b")
            worker.signal(signal.SIGHUP)
            worker.wait_for("stopping")
            gates.cancel("a")
            worker.wait_for("the job 'a' .* attempt 1, has ended")
            self.assertEqual(jobs.show("b").state, "running")
            worker.signal(signal.SIGTERM)
            self.assert_ends(worker, 0, "is interrupted: the worker stops")
            self.assertNotIn("began c", worker.output)

    def test_the_exit_waits_for_work_and_names_what_it_cuts_off(self):
        for handler, ending in (
            ("leave_daemons", "mail sent\n.*cuts off the thread 'endless'.*\nthe hook runs\n"),
            ("leave_tasks", "the exit cancels the task sleep\n(.*\n)*generator closed\n"),
        ):
            self.kv.queue("q").put("")
            worker = self.work(f"app:{handler} q --pool thread --until-empty")
            self.assertEqual(worker.wait(), 0, worker.output)
            self.assertRegex(worker.output, ending)
            self.assertEqual(worker.output.count("the exit "), 1, worker.output)

    def test_a_program_that_goes_on_after_a_worker_is_not_ended(self):
        code = "import app, time; app.process.limit_exit(9); time.sleep(1)"
        command = ("env", f"KVTWIST_PEERS={self.processes.peers}", sys.executable, "-c", code)
        self.assertEqual(subprocess.call(command, cwd=self.directory), 0)

    def test_as_pid_1(self):
        unshare = ("env", "unshare", "-Urpf", "--mount-proc", "--kill-child")
        if subprocess.run((*unshare, "true"), capture_output=True, check=False).returncode:
            raise SkipTest("this system gives users no PID namespaces")
        self.kv.queue("q").put("")
        worker = self.work("app:leave_an_orphan q --pool thread", unshare)
        self.assert_ends(worker, 0, "reaped, and the code is 7")
        # Django's settings change the directory, and SIGTERM comes while it loads another app.
        home = self.processes.directory
        (home / "slow.py").write_text("import os, time; os.kill(1, 15); time.sleep(600)")
        (home / "conf.py").write_text(
            "import os; os.chdir('/'); INSTALLED_APPS = ['kvtwist.django', 'slow']"
        )
        (home / "manage.py").write_text(
            "from django.core import management; management.execute_from_command_line()"
        )
        command = (*unshare, sys.executable, "manage.py", "kvworker", "--settings=conf")
        worker = self.processes.run(command, "django")
        self.assertEqual((worker.wait(), worker.output), (128 + signal.SIGTERM, ""))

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
