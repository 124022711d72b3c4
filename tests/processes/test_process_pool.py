"""``--pool process``, job scopes and the watchdog, with real processes."""

import os
import re
import signal
from contextlib import closing
from itertools import count
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.interop.servers import eventually
from tests.manual import block
from tests.processes.nodes import KVCLI, Processes

APPLICATION = """
import asyncio, contextlib, contextvars, ctypes, datetime, logging, os, subprocess, threading, time
from kvtwist import errors
from kvtwist.blocking import Client, Condition, Get, Increment, Put

kv, seen = Client(), contextvars.ContextVar("seen", default=False)

def plain(job):
    assert not seen.get()
    seen.set(True)
    globals()[job.value.decode()](job)

async def task(job):
    if job.value == b"pid":
        return await job.done(result=str(os.getpid()))
    try:
        await asyncio.sleep(600)
    finally:
        print("finally")

def pid(job):
    job.done(result=str(os.getpid()))

def everything(job):
    job.when_lost()
    time.sleep(0.2)
    assert job.token and job.seconds_left and job.queue == "q"
    kv.put("fenced", "yes", held=job)
    try:
        job.done(when=[Condition("fenced", 0)])
    except errors.ConditionsFailed as error:
        put = Put("copy", error.failures[0].value, datetime.timedelta(hours=1))
    results = job.done(Get("fenced"), Increment("n"), kv.queue("next").enqueue("é", id="7"), put)
    try:
        job.check()
    except errors.LockLost:
        print("results", results[0].value, *results[1:3])

def ignore_an_error(job):
    with contextlib.suppress(TypeError):
        job.done(when=7)

def log(job):
    logging.getLogger("library").info("a secret")
    logging.getLogger("library").warning("a problem")

def divide(job):
    1 / 0

def leave(job):
    kv.put("orphan", subprocess.check_output("sleep 99 >&- & echo $!", shell=True))
    1 / 0

async def leave_work(job):
    await asyncio.to_thread(print, f"<in {os.getpid()}>")
    if job.value == b"task":
        asyncio.create_task(asyncio.sleep(99))
    elif job.value == b"call":
        asyncio.get_running_loop().run_in_executor(None, time.sleep, 1)
    else:
        threading.Thread(target=time.sleep, args=[1], daemon=job.value == b"daemon").start()
    1 / 0

def fail_after_sighup(job):
    os.kill(os.getpid(), 1)
    kv.wait("draining", 0)
    1 / 0

def hang_up(job):
    os.kill(os.getpid(), 1)
    os.kill(os.getpid(), 15)
    job.done(result=str(subprocess.call("kill -HUP $$", shell=True)))

def crash(job):
    os.kill(os.getpid(), 9)

def sleep(job):
    try:
        time.sleep(600)
    finally:
        print("finally")

def freeze(job):
    ctypes.PyDLL(None).sleep(600)

def spawn(job):
    daemon = subprocess.Popen("trap '' TERM; exec sleep 99", shell=True, start_new_session=True)
    print(f"pids {os.getpid()} {daemon.pid} .")
    freeze(job)
"""
TYPED = """
import os, time
from kvtwist.blocking import Client

def add(job):
    os.write(1, f"<job {job.value[0]} in {os.getpid()}>\\n".encode())
    while not os.path.exists("go"):
        time.sleep(0.05)
    job.done(result=sum(job.value))

queues = {Client(timeout_seconds=60).queue("q").typed(list[int], int): add}
"""
SECOND_IMPORT_IS_TERMINATED = """
import signal
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # the tests may run under nohup
with open("imports", "ab", buffering=0) as imports:
    imports.write(b".")
    if imports.tell() == 2:
        os.kill(os.getpid(), 15)
"""
TRACED = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from kvtwist.otel import Telemetry

def line(span):
    return f"<{span.name} {span.context.trace_id} {span.attributes.get('error.type')}>\\n"

trace.set_tracer_provider(provider := TracerProvider())
provider.add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter(formatter=line)))
jobs = Client(on_call=Telemetry()).queue("q")
queues = {jobs: plain}

def chain(job):
    job.done(jobs.enqueue("report", id="report"), jobs.enqueue("crash"))

def report(job):
    trace.get_tracer("app").start_span("own").end()
    job.progress("half")
    try:
        {}[kv.queue("q").show(job.id).progress]
    except KeyError as error:
        job.fail(error)
"""
CACHING = """
from django.conf import settings
from django.core.cache import caches

settings.configure()
used = []

def plain(job):
    used.append(caches["default"])
    print(f"{len(used)} jobs, {len({*used})} backend")
"""
OBSERVED = """
import structlog

sentry_sdk.init(
    "http://key@127.0.0.1:1/1",
    default_integrations=False,
    send_client_reports=False,
    before_send=lambda event, _: print("event of", event["tags"]["job"]),
)

def fail(job):
    structlog.get_logger().info("hello")
    1 / 0
"""


def exists(pid):
    return Path(f"/proc/{pid}").exists()


class PoolTests(SynchronousTestCase):
    def setUp(self):
        self.processes, self.numbers = self.enterContext(closing(Processes(nodes=1))), count()
        self.module = self.processes.directory / "app.py"
        self.module.write_text(APPLICATION)
        self.processes.found()
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=60))
        self.jobs = self.kv.queue("q")

    def work(self, options, handler="plain", queue="q"):
        options = f"--attempts 1 --no-strict-attempts {options}"
        line = f"queue work app:{handler} {queue} --pool process {options}"
        command = (*KVCLI, f"--peers={self.processes.peers}", *line.split())
        return self.processes.run(command, f"work-{next(self.numbers)}")

    def drain(self, values, options="", handler="plain", code=0):
        ids = [*map(self.jobs.put, values.split())]
        worker = self.work(f"--until-empty {options}", handler)
        self.assertEqual(worker.wait(), code, worker.output)
        return worker.output, *ids

    def spawn(self, options):
        job, worker = self.jobs.put("spawn"), self.work(options)
        pids = [*map(int, worker.wait_for(r"pids .* \.").split()[1:3])]
        self.assertEqual([*map(exists, pids)], [True, True])
        return job, worker, pids

    def test_both_pools_have_the_same_api(self):
        for number, pool in enumerate(("thread", "process"), 1):
            output, _, *ids = self.drain("everything ignore_an_error divide", f"--pool {pool}")
            self.assertIn(f"results b'yes' {number} 7", output)
            self.assertTrue(self.kv.queue("next").cancel("7") and self.kv.delete("copy"))
            ignored, divided = map(self.jobs.show, ids)
            self.assertIn("has raised, or was not awaited", ignored.error)
            self.assertRegex(divided.error, r"^ZeroDivisionError.*app\.py")
            self.assertIn("in divide", divided.traceback)
            self.assertIn("app.py", divided.traceback.splitlines()[1])

    def test_children_have_the_log_level(self):
        self.assertIn("INFO a secret", self.drain("log", "--log-level INFO")[0])
        output, _ = self.drain("log")
        self.assertNotIn("a secret", output)
        self.assertIn("WARNING a problem", output)
        self.assertIn("INFO working on", output)

    def test_a_crash_fails_one_job_and_children_are_recycled(self):
        _, crashed, *ids = self.drain("crash pid pid pid", "--jobs-per-process 2")
        self.assertIn("killed by SIGKILL", self.jobs.show(crashed).error)
        self.assertGreater(self.jobs.show(crashed).attempts, 1)  # its first crash has not counted
        first, second, third = map(int, map(self.jobs.result, ids))
        self.assertTrue(first == second != third)

    def test_a_timeout_runs_finally_blocks(self):
        for handler in ("plain", "task"):
            output, slept, other = self.drain("sleep pid", "--job-timeout q=1", handler)
            self.assertIn("finally\n", output)
            self.assertIn("TimeoutError", self.jobs.show(slept).error)
            self.assertTrue(self.jobs.result(other))

    def test_a_job_with_the_gil_keeps_its_claim_until_its_processes_are_gone(self):
        job, _, pids = self.spawn("--job-timeout 4 --claim-ttl 3")
        eventually("its end", lambda: self.jobs.show(job).state != "running")
        self.assertEqual([*filter(exists, pids)], [])
        self.assertIn("TimeoutError", self.jobs.show(job).error)

    def test_nothing_outlives_a_cancellation_or_the_worker(self):
        for end in (
            lambda job, worker: self.jobs.cancel(job),
            lambda job, worker: os.kill(worker.pid, signal.SIGTERM),
            lambda job, worker: os.kill(worker.pid, signal.SIGKILL),
        ):
            job, worker, pids = self.spawn("--grace 0 --claim-ttl 3")
            end(job, worker)
            eventually("their end", lambda pids=pids: not any(map(exists, pids)))
            worker.kill()
            self.jobs.cancel(job)

    def test_a_child_that_cannot_start_uses_no_attempt(self):
        self.module.write_text(f"{APPLICATION}\nos.mkdir('only once')")
        output, job = self.drain("pid", code=1)
        self.assertIn("before it was ready", output)
        self.assertEqual(self.jobs.show(job).attempts, 0)

    def test_foreign_signals_kill_no_job(self):
        self.module.write_text(APPLICATION + SECOND_IMPORT_IS_TERMINATED)
        _, job = self.drain("hang_up")
        self.assertEqual(int(self.jobs.result(job)), -signal.SIGHUP)
        self.assertEqual((self.processes.directory / "imports").read_text(), "...")

    def test_a_failure_replaces_the_child_only_if_it_leaves_a_subprocess(self):
        self.module.write_text(APPLICATION + "helper = subprocess.Popen('cat', stdin=-1)")
        before, _, after, job = map(self.jobs.put, ("pid", "divide", "pid", "leave"))
        self.work("")
        eventually("its failure", lambda: self.jobs.show(job).error)
        self.assertFalse(exists(int(self.kv.get("orphan").value)))
        self.assertIn("ZeroDivisionError", self.jobs.show(job).error)
        self.assertEqual(self.jobs.result(before), self.jobs.result(after))

    def test_leftover_tasks_and_threads_replace_the_child(self):
        output, *_ = self.drain("daemon task call thread daemon", handler="leave_work")
        pids = re.findall(r"<in (\d+)>", output)
        self.assertEqual([*map(pids.index, pids)], [0, 0, 2, 3, 4])

    def test_a_failure_after_sighup_counts(self):
        self.module.write_text(APPLICATION + "import signal; signal.signal(1, signal.SIG_DFL)")
        job, worker = self.jobs.put("fail_after_sighup"), self.work("--pool thread")
        worker.wait_for("stopping")
        self.kv.put("draining", "")
        self.assertEqual((worker.wait(), self.jobs.show(job).state), (0, "dead"))

    def test_reports_and_traces_cross_the_processes(self):
        self.module.write_text(APPLICATION + TRACED)
        output, _ = self.drain("chain", "--attempts 2 --strict-attempts", "queues")
        dead = self.jobs.show("report")
        self.assertEqual((dead.state, dead.error[:16]), ("dead", "KeyError: 'half'"))
        self.assertIn("in report", dead.traceback)
        spans = re.findall(r"<(?:process q|own) (\d+) (\w+)>", output)
        traces, errors = zip(*spans, strict=True)
        self.assertEqual(len({*traces}), 1)
        self.assertEqual(sorted(errors), ["ChildProcessError", "KeyError", "None", "None"])

    def test_eight_slots_run_each_typed_job_once_through_an_outage(self):
        self.module.write_text(TYPED)
        jobs = self.jobs.typed(list[int], int)
        ids = [jobs.put([number, 1]) for number in range(40)]
        worker = self.work("--until-empty --concurrency 8 --claim-ttl 120", "queues", "")
        eventually("eight jobs at once", lambda: worker.output.count("<job") == 8)
        self.processes.nodes[1].kill()
        (self.processes.directory / "go").touch()
        self.processes.start(1)
        self.assertEqual(worker.wait(), 0, worker.output)
        numbers, pids = zip(*re.findall(r"<job (\d+) in (\d+)>", worker.output), strict=True)
        self.assertEqual((sorted(map(int, numbers)), len({*pids})), ([*range(40)], 8))
        self.assertEqual([*map(jobs.result, ids)], [*range(1, 41)])

    def test_a_frozen_worker_with_threads_names_the_line(self):
        unlimited = self.kv.queue("unlimited")
        unlimited.put("sleep")
        worker = self.work(
            "unlimited --pool thread --job-timeout q=1 --claim-ttl 2 --strict-attempts"
        )
        eventually("the other job", lambda: unlimited.stats().running)
        job = self.jobs.put("freeze")
        self.assertEqual(worker.wait(), 1)
        self.assertRegex(worker.output, r'app.py", line \d+ in freeze')
        self.work("--pool thread").wait_for(f"{job}.* becomes a dead letter: the claim has expired")

    def test_jobs_share_the_cache_backends_of_django(self):
        self.module.write_text(CACHING)
        self.assertIn("2 jobs, 1 backend", self.drain("a b", "--pool thread")[0])

    def test_the_scope_of_the_guide(self):
        self.module.write_text(block("guides/workers.md", "sentry_sdk") + OBSERVED)
        for pool in ("thread", "process"):
            output, *ids = self.drain("a b", f"--pool {pool} --job-scope app:observed", "fail")
            for each in ids:
                self.assertIn(f"event of {each}", output)
                self.assertRegex(output, f"hello.*{each}")
