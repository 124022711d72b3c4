"""The queue rules of 0.7.0: "The process pool" and "How a worker exits"."""

import os
import signal
import subprocess
from contextlib import contextmanager

from kvtwist.blocking import Client
from kvtwist.errors import JobFailed
from tests.releases.promises.tools import HANG_SECONDS, equal, raises

_MODULE = """
import os, time

def handle(job):
    print(os.getpid(), flush=True)
    if job.value == b"crash":
        os.kill(os.getpid(), 9)
    time.sleep(float(job.value))
    job.done(result=str(os.getpid()))
"""


@contextmanager
def _worker(servers, queue, values, *options):
    """Yields the process, and a function that waits for the result of the job at an index."""
    (servers.directory / "pooled.py").write_text(_MODULE)
    command = (*servers.kvcli(), "queue", "work", "pooled:handle", queue, "--attempts=1", *options)
    with Client(servers.peers) as kv:
        jobs = kv.queue(queue)
        ids = [*map(jobs.put, values)]
        with subprocess.Popen(
            command, cwd=servers.directory, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        ) as worker:
            try:
                yield worker, lambda index: jobs.wait(ids[index], timeout_seconds=HANG_SECONDS)
            finally:
                worker.kill()


def a_crash_fails_only_its_job(servers):
    options = ("--pool=process", "--until-empty")
    with _worker(servers, "pool-crash", ["crash", "0"], *options) as (worker, result):
        with raises(JobFailed) as caught:
            result(0)
        assert "SIGKILL" in str(caught.exception)
        assert int(result(1)) != worker.pid
        equal(worker.wait(HANG_SECONDS), 0)


def a_job_that_times_out_is_gone_before_it_fails(servers):
    options = ("--pool=process", "--job-timeout=pool-timeout=2")
    with _worker(servers, "pool-timeout", ["600"], *options) as (worker, result):
        with raises(JobFailed):
            result(0)
        with raises(ProcessLookupError):
            os.kill(int(worker.stdout.readline()), 0)


def a_child_is_replaced_after_its_jobs(servers):
    options = ("--pool=process", "--jobs-per-process=2")
    with _worker(servers, "pool-replaced", ["0"] * 3, *options) as (_, result):
        assert result(0) == result(1) != result(2)


def children_die_with_the_worker(servers):
    with _worker(servers, "pool-killed", ["600"], "--pool=process") as (worker, _):
        assert worker.stdout.readline()
        worker.kill()
        worker.communicate(timeout=HANG_SECONDS)  # a living child would keep the pipe open


def sighup_waits_beyond_the_grace_period(servers):
    with _worker(servers, "reloaded", ["1"], "--grace=0.1") as (worker, result):
        assert worker.stdout.readline()
        worker.send_signal(signal.SIGHUP)
        equal(worker.wait(HANG_SECONDS), 0)
        equal(int(result(0)), worker.pid)
