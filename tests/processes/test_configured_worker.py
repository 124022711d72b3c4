"""A worker runs the application as it is configured, and says what has become of each job."""

import re
import subprocess
import sys
import venv
from contextlib import closing
from itertools import count
from sysconfig import get_path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.blocking import Client
from tests.certificates import Certificates
from tests.manual import block
from tests.processes.nodes import CHECKOUT, KVCLI, Processes

IMPORTS = "import asyncio, atexit, contextvars, ctypes, decimal, os, sys, threading, time\n"
MONEY = """
decimal.getcontext().rounding = decimal.ROUND_HALF_UP
tenant = contextvars.ContextVar("tenant", default="none")
tenant.set("import")

def plain(job):
    os.write(1, f"<{decimal.Decimal('2.665'):.2f} {tenant.get()}>".encode())
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    tenant.set("job")
    time.sleep(int(job.value or 0))

async def task(job):
    plain(job)
"""
HANGING = """
def plain(job):
    threading.Event().wait()  # here

def in_c(job):
    ctypes.CDLL(None).system(b"trap '' TERM; sleep 99")  # here

async def task(job):
    await asyncio.sleep(99)  # here
"""
BREAKING = """
if os.path.exists("once"):
    os.remove("once")
    raise ConnectionError
assert not os.path.exists("always")

def plain(job):
    print("began", job.queue)
    open(job.value, "w").close()
    while job.queue == "long" and not os.path.exists("go"):
        time.sleep(0.05)
"""
BUFFERING = """
def plain(job):
    stop = threading.Event()
    threading.Thread(target=stop.wait, name="buffer").start()
    atexit.register(lambda: (stop.set(), print("<flushed>")))
"""


class WorkerCase(SynchronousTestCase):
    def setUp(self):
        self.processes, self.numbers = self.enterContext(closing(Processes(nodes=1))), count()
        self.home = self.processes.directory
        self.processes.found()
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=60))
        self.jobs = self.kv.queue("q")

    def write(self, source, name="app.py"):
        (self.home / name).write_text(IMPORTS + source)

    def start(self, *command):
        return self.processes.run(command, f"work-{next(self.numbers)}")

    def work(self, line, command=KVCLI):
        peers = f"--peers={self.processes.peers}"
        line = f"--attempts=1 --no-strict-attempts {line}"
        return self.start(*command, peers, "queue", "work", *line.split())

    def printed(self, worker):
        self.assertEqual(worker.wait(), 0, worker.output)
        self.output = worker.output
        return re.findall(r"<(.*?)>", worker.output)

    def drain(self, line, values=("", ""), command=KVCLI):
        self.ids = [*map(self.jobs.put, values)]
        return self.printed(self.work(f"{line} q --until-empty", command))


class ContextTests(WorkerCase):
    def setUp(self):
        super().setUp()
        self.write(MONEY)

    def test_each_job_begins_with_what_the_import_has_set(self):
        for line in ("plain", "task", "plain --pool=thread", "task --pool=process"):
            self.assertEqual(self.drain(f"app:{line}"), ["2.67 import"] * 2, line)
            self.assertNotIn("WARNING", self.output)

    def test_jobs_on_several_threads_get_only_the_decimal_context(self):
        for options in ("--concurrency=2", "other"):
            self.assertEqual(self.drain(f"app:plain --pool=thread {options}"), ["2.67 none"] * 2)
            self.assertEqual(self.output.count("context variables: tenant."), 1)

    def test_a_job_shares_nothing_with_a_thread_that_runs_on(self):
        seen = self.drain("app:plain --pool=thread --job-timeout=1", ("99", ""))
        self.assertEqual(seen, ["2.67 import", "2.67 none"])

    def test_keep_context(self):
        for pool in ("thread", "process"):
            seen = self.drain(f"app:plain --keep-context --pool={pool}")
            self.assertEqual(seen, ["2.67 import", "2.66 job"])

    def test_work_in_a_program(self):
        for options, second in (("", "2.67 import"), ("keep_context=True", "2.66 job")):
            program = (
                f"import app, kvtwist.blocking as b; q = b.Client({self.processes.peers!r})"
                f".queue('q'); q.put(''); q.put(''); q.work(app.plain, until_empty=True, {options})"
            )
            seen = self.printed(self.start(sys.executable, "-c", program))
            self.assertEqual(seen, ["2.67 import", second])

    def test_the_default_context_of_decimal_still_applies(self):
        self.write(MONEY.replace("getcontext()", "getcontext(); decimal.DefaultContext", 1))
        self.assertEqual([each[:4] for each in self.drain("app:plain")], ["2.67"] * 2)

    def test_an_import_within_a_handler_is_warned_of(self):
        self.write("def plain(job): import app", "lazy.py")
        self.drain("lazy:plain")
        self.assertEqual(self.output.count("changed the decimal context"), 1)


class StartTests(WorkerCase):
    def test_the_cluster_of_a_dotenv_file(self):
        (self.home / ".env").write_text(f"KVTWIST_PEERS={self.processes.peers}")
        self.write(
            "import dotenv; dotenv.load_dotenv('.env'); plain = lambda job: print('<ran>')\n"
            f"if os.environ['KVTWIST_PEERS'] != {self.processes.peers!r}: os._exit(9)"
        )
        for pool in ("--pool=thread", "--pool=process"):
            self.jobs.put("")
            worker = self.start(*KVCLI, "queue", "work", "app:plain", "q", "--until-empty", pool)
            self.assertEqual(self.printed(worker), ["ran"])
            self.assertRegex(self.output, f"cluster .*:{self.processes.ports[0]}")

    def test_the_certificate_of_a_dotenv_file(self):
        secure, files = self.enterContext(closing(Processes(nodes=1))), Certificates()
        secure.options = (f"--cert={files.node('node-1').absolute()}",)
        secure.found()
        cert = files.client().absolute()
        kv = self.enterContext(Client(secure.peers, cert=cert, timeout_seconds=60))
        (self.home / ".env").write_text(f"KVTWIST_CERT={cert}")
        self.write("import dotenv; dotenv.load_dotenv('.env'); plain = lambda job: print('<ran>')")
        kv.queue("q").put("")
        line = f"--peers={secure.peers} queue work app:plain q --until-empty --pool=process"
        self.assertEqual(self.printed(self.start(*KVCLI, *line.split())), ["ran"])

    def test_children_and_pid_1_get_the_original_environment(self):
        self.write("plain = lambda job: print('<ran>')")
        program = f"import os; os.environ.pop('SECRET'); {KVCLI[-1]}"
        command = ("env", "SECRET=1", sys.executable, "-c", program)
        self.assertEqual(self.drain("app:plain --pool=process", [""], command), ["ran"])
        unshare = ("env", "unshare", "-Urpf", "--mount-proc", "--kill-child")
        if subprocess.run((*unshare, "true"), capture_output=True, check=False).returncode:
            raise SkipTest("this system gives users no PID namespaces")
        once = f"import os; assert not os.getenv('SEEN'); os.environ['SEEN'] = '1'; {program}"
        self.assertEqual(
            self.drain("app:plain --pool=thread", [""], (*unshare, *command[:-1], once)), ["ran"]
        )

    def test_children_inherit_the_variables_that_were_added_before_the_command(self):
        self.write("plain = lambda job: print(f'<{os.environ[\"FIRST\"] == str(os.getpid())}>')")
        program = f"import os; os.environ.setdefault('FIRST', str(os.getpid())); {KVCLI[-1]}"
        command = (sys.executable, "-c", program)
        self.assertEqual(self.drain("app:plain --pool=process", [""], command), ["False"])

    def test_children_stay_with_their_release_when_a_symlink_moves(self):
        for name in ("old", "new"):
            venv.create(self.home / name, symlinks=True)
            self.write(f"sys.script = {name!r}; {KVCLI[-1]}", f"{name}/bin/kvcli")
            self.write(f"name = {name!r}", f"{name}/library.py")
        self.write(
            "import library\ndef plain(job):\n"
            "    print(f'<{os.path.realpath(sys.prefix)[-3:]} {sys.script} {library.name}>')\n"
            "    os.remove('current'); os.symlink('new', 'current')"
        )
        (current := self.home / "current").symlink_to("old")
        paths = f"PYTHONPATH={current}:{CHECKOUT}:{get_path('purelib')}"
        command = ("env", paths, f"{current}/bin/python", f"{current}/bin/kvcli")
        seen = self.drain("app:plain --pool=process --jobs-per-process=1", command=command)
        self.assertEqual(seen, ["old old old"] * 2)

    def test_failed_imports_kill_no_healthy_job(self):
        pauses = "from kvtwist.workers.pool import parent; parent.RESTART_PAUSES_SECONDS = [0]"
        self.write(pauses + BREAKING)
        job = self.kv.queue("long").put("long")
        worker = self.work("app:plain q long --pool=process --jobs-per-process=1 --grace=0")
        worker.wait_for("began long")
        for value in ("once", "always"):
            self.jobs.put(value)
        worker.wait_for("stopping")
        (self.home / "go").touch()
        self.assertEqual((worker.wait(), worker.output.count("began q")), (1, 2), worker.output)
        self.assertIsNone(self.kv.queue("long").show(job))

    def test_without_the_watchdog_a_handler_has_the_timer_of_faulthandler(self):
        self.write(
            "import faulthandler\n"
            "def plain(job): faulthandler.dump_traceback_later(1.5); time.sleep(2.5)"
        )
        self.drain("app:plain --pool=thread --job-timeout=1m --no-watchdog", [""])
        self.assertIn("Timeout (0:00:01.5", self.output)


class DefaultPoolTests(WorkerCase):
    def test_a_job_that_has_timed_out_is_gone_before_its_retry(self):
        self.write(
            "import fcntl\n"
            "def plain(job):\n"
            "    fcntl.flock(os.open('lock', os.O_CREAT), fcntl.LOCK_EX | fcntl.LOCK_NB)\n"
            "    print('<alone>')\n"
            "    threading.Event().wait(None if job.attempt == 1 else 0)\n"
        )
        seen = self.drain("app:plain --job-timeout=2 --attempts=2 --backoff=0", [""])
        self.assertEqual(seen, ["alone"] * 2)

    def test_async_handlers_stay_in_the_worker(self):
        self.write("async def task(job): print(f'<{os.getpid()}>')")
        self.jobs.put("")
        worker = self.work("app:task q --until-empty")
        self.assertEqual(self.printed(worker), [str(worker.pid)])

    def test_an_import_that_cannot_run_twice_is_told_of_threads(self):
        for source, code in (
            ("import fcntl; fcntl.flock(os.open('lock', os.O_CREAT), 6)", 1),
            ("import logging.handlers as h; kept = h.TimedRotatingFileHandler('log')", 2),
        ):
            self.write(f"{source}\nplain = lambda job: print('<ran>')")
            self.jobs.put("")
            worker = self.work("app:plain q --until-empty")
            self.assertEqual(worker.wait(), code, worker.output)
            self.assertIn("pass --pool thread", worker.output)
            self.assertEqual(self.drain("app:plain --pool=thread", ()), ["ran"])


class ExitTests(WorkerCase):
    def write_with_limit(self, seconds, source):
        self.write(f"import kvtwist.workers.process as p; p.EXIT_SECONDS = {seconds}\n{source}")

    def test_after_a_signal_threads_delay_the_hooks_only_for_the_grace_time(self):
        self.write_with_limit(20, BUFFERING + "    os.kill(os.getpid(), 15)")
        self.assertEqual(self.drain("app:plain --pool=thread --grace=1", [""]), ["flushed"])
        self.assertIn("'buffer' of a handler at the end of the grace time", self.output)

    def test_without_the_private_hook_of_threading(self):
        self.write_with_limit(1, BUFFERING + "    del threading._register_atexit")
        self.assertEqual(self.drain("app:plain --pool=thread", [""]), ["flushed"])
        self.assertIn("cuts off the thread 'buffer'", self.output)


class LogTests(WorkerCase):
    def test_a_timeout_shows_the_line_of_the_application(self):
        self.write(HANGING)
        pooled = [f"{each} --pool=process" for each in ("plain", "task", "in_c")]
        for line in (*pooled, "plain --pool=thread", "task"):
            self.drain(f"app:{line} --job-timeout=1", [""])
            for text in (self.output, self.jobs.show(self.ids[0]).traceback):
                self.assertRegex(text, r'last\):\n.*app.py", line \d+, in \w+\n.*# here', line)

    def test_a_dead_letter_by_a_crash_is_an_error(self):
        self.write("def plain(job): os._exit(9)")
        self.kv.queue("q", attempts_max=1, strict_attempts=True).put("")
        self.assertEqual(self.work("app:plain q --pool=thread --claim-ttl=2").wait(), 9)
        worker = self.work("app:plain q")
        worker.wait_for("becomes a dead letter")
        self.assertRegex(worker.output, "ERROR .* becomes a dead letter")

    def test_a_success_a_line_break_and_a_list_of_queues(self):
        self.write("def plain(job): assert not job.value, 'one.\\n\\nTwo'")
        job = self.kv.queue("a,b").put("")
        self.drain("app:plain a,b --pool=process", ["fail"])
        self.assertIn("dead letter: AssertionError: one. Two", self.output)
        self.assertIn("WARNING 'a,b' is the name of one queue", self.output)
        self.assertRegex(self.output, f"{job}.* with success")

    def test_neither_a_secret_of_a_library_nor_a_forged_line(self):
        for setup in ("", "logging.basicConfig()"):
            self.write(
                f"import logging; {setup}\n"
                "def plain(job):\n"
                "    logging.getLogger('httpx').info('a secret')\n"
                "    raise ValueError(job.value.decode())\n"
                "async def task(job): plain(job)"
            )
            for handler in ("plain", "task"):
                self.drain(f"app:{handler}", ["\x1b[2J\n2027-01-01 INFO forged"])
                self.assertRegex(self.output, "(?m)^ +2027-01-01 INFO forged")
                self.assertNotRegex(self.output, "(?m)a secret|\x1b|^2027-01-01 INFO forged")

    def test_a_cancellation(self):
        self.write("def plain(job): print('began'); time.sleep(99)")
        job, worker = self.jobs.put(""), self.work("app:plain q --claim-ttl=3")
        worker.wait_for("began")
        self.jobs.cancel(job)
        worker.wait_for("is interrupted")
        self.assertIn("it was cancelled", worker.output)

    def test_the_log_file_and_metrics_of_the_guide(self):
        rotation = "\n    os.rename('worker.log', f'worker.log.{job.id}')"
        self.write(block("guides/workers.md", "WatchedFileHandler") + rotation)
        self.write(block("guides/workers.md", "MultiProcessCollector"), "exporter.py")
        env = ("env", f"PROMETHEUS_MULTIPROC_DIR={self.home}")
        self.drain("app:send --pool=process --jobs-per-process=2", "abc", (*env, *KVCLI))
        logged = "".join(each.read_text() for each in self.home.glob("worker.log*"))
        self.assertEqual((logged.count("sending mail"), logged.count("has ended")), (3, 3))
        scrape = "import exporter, werkzeug.test as t; print(t.Client(exporter.app).get().text)"
        self.printed(self.start(*env, sys.executable, "-c", scrape))
        self.assertIn("mails_total 3.0", self.output)
