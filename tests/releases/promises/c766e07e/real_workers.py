"""The guide to workers of 0.6.0: exit codes, stops, and jobs that hang."""

import subprocess
import threading

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal, raises

_MODULE = """
import os, time

def pid(job):
    job.done(result=str(os.getpid()))

def hang(job):
    print("hangs", flush=True)
    time.sleep(600)

BROKEN = [("unused", "broken", lambda last: 1 / 0, "")]
"""


def _worker(servers, *arguments):
    (servers.directory / "promised.py").write_text(_MODULE)
    command = (*servers.kvcli(), "queue", "work", *arguments)
    return subprocess.Popen(
        command, cwd=servers.directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )


def handlers_run_in_the_worker_process(servers):
    with Client(servers.peers) as kv:
        job_id = kv.queue("pids").put("")
        with _worker(servers, "promised:pid", "pids", "--until-empty") as worker:
            equal(worker.wait(HANG_SECONDS), 0)
        equal(int(kv.queue("pids").wait(job_id)), worker.pid)


def sigterm_gives_a_job_back(servers):
    with Client(servers.peers) as kv:
        job_id = kv.queue("stopped").put("")
        with _worker(servers, "promised:hang", "stopped", "--grace=0.1") as worker:
            equal(worker.stdout.readline(), b"hangs\n")
            worker.terminate()
            equal(worker.wait(HANG_SECONDS), 0)
        equal(kv.queue("stopped").show(job_id).state, "waiting")


def exit_codes(servers):
    for arguments, code in {
        ("promised:absent", "unused"): 2,
        ("promised:pid", "unused", "--job-timeout=soon"): 2,
        ("promised:pid", "unused", "--schedules=promised:BROKEN"): 1,
    }.items():
        with _worker(servers, *arguments) as worker:
            equal(worker.wait(HANG_SECONDS), code, arguments)


def work_raises_if_all_handlers_hang(servers):
    is_over = threading.Event()
    with Client(servers.peers) as kv:
        jobs = kv.queue("hanging", attempts_max=1)
        for _ in range(3):
            jobs.put("")
        with raises(TimeoutError):
            jobs.work(lambda job: is_over.wait(), timeout_seconds=0.1, hang_seconds=0.5)
        is_over.set()
        equal((jobs.dead_letters.count(), jobs.count()), (2, 1))
