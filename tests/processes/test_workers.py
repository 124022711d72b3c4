"""Workers as real processes: signals, crashes, the GIL, and those of the last release."""

import signal
import sys
import time

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client, Get
from tests import releases
from tests.processes.nodes import SECONDS_MAX, Processes

BEGIN = """
import asyncio, ctypes, os, sys, time
from kvtwist import aio, blocking
from kvtwist.blocking import Increment
kv = blocking.Client(sys.argv[1], timeout_seconds=15)
jobs = kv.queue("q", attempts_max=1, strict_attempts=False)

def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())
"""
BLOCKING = """
def handle(job):
    say("running", job.id)
    while not os.path.exists(job.id):
        time.sleep(0.02)

jobs.work(handle, concurrency=2, grace_seconds=1000)
say("returned")
"""
ASYNCIO = """
async def handle(job):
    say("running", job.id)
    while not os.path.exists(job.id):
        await asyncio.sleep(0.02)

async def main():
    async with aio.Client(sys.argv[1]) as kv:
        jobs = kv.queue("q", attempts_max=1, strict_attempts=False)
        await jobs.work(handle, concurrency=2, grace_seconds=5)

try:
    asyncio.run(main())
except KeyboardInterrupt:
    say("returned")
"""
POISONED = """
def handle(job):
    time.sleep(0.3 if job.id == "poison" else 1)
    if job.id == "poison":
        os._exit(3)
    job.done(Increment("n"))

jobs.work(handle, concurrency=4, ttl_seconds=2)
"""
FORKS = """
import multiprocessing, threading

def handle(job):
    for _ in range(10):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[1000])
        child.start()
        child.terminate()
        child.join()
    stop.set()

stop = threading.Event()
jobs.work(handle, stop=stop)
"""
KEEPS_THE_GIL = """
with jobs.take(ttl_seconds=1, wait_seconds=0) as job:
    ctypes.PyDLL(None).sleep(2)
    job.done(Increment("n"))
"""
MIXED = """
jobs, name = kv.queue("q", attempts_max=None), sys.argv[2]
for number in range(20):
    delay = number % 4 / 2
    jobs.put(f"{name}{number} {time.time() + delay}", delay_seconds=delay)
while not os.path.exists("stop"):
    try:
        with jobs.take(wait_seconds=0.5) as job:
            job_name, due = job.value.decode().split()
            assert time.time() >= float(due), job_name
            if job.attempt == 1:
                job.retry(0.2)
            else:
                job.done(Increment("effect:" + job_name), Increment("by:" + name))
    except TimeoutError:
        pass
"""


class WorkerTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=15))
        self.jobs = self.kv.queue("q")

    def start(self, source, name="worker", python=(sys.executable,)):
        return self.processes.run((*python, "-c", BEGIN + source, self.processes.peers, name), name)

    def until(self, is_true):
        end = time.monotonic() + 3 * SECONDS_MAX
        while not is_true():
            self.assertLess(time.monotonic(), end)
            time.sleep(0.05)

    def check_stop(self, source, first, second):
        """One job ends in the grace time. The other is released, and the third never taken."""
        for each in ("short", "long", "next"):
            self.jobs.put("", id=each)
        worker = self.start(source)
        for each in ("short", "long"):
            worker.wait_for(f"running {each}")
        worker.signal(first)
        self.assertFalse(worker.ends_within(1))
        (self.processes.directory / "short").touch()
        self.until(lambda: not self.jobs.show("short"))
        if second:
            worker.signal(second)
        self.assertEqual(worker.wait(), 0, worker.output)
        self.assertRegex(worker.output, "'long'.* is interrupted: the worker stops\nreturned\n$")
        left = [(each.id, each.state, each.attempts) for each in self.jobs.list()]
        self.assertEqual(left, [("next", "waiting", 0), ("long", "waiting", 0)])

    def test_signals(self):
        self.check_stop(BLOCKING, signal.SIGTERM, signal.SIGINT)

    def test_ctrl_c_with_asyncio(self):
        self.check_stop(ASYNCIO, signal.SIGINT, None)

    def test_a_poison_job(self):
        for each in ("a", "poison", "b", "c"):
            self.jobs.put("", id=each)
        workers = [self.start(POISONED)]

        def is_empty():
            if workers[-1].status is not None:
                workers.append(self.start(POISONED))
            return not self.jobs.count()

        self.until(is_empty)
        (dead,) = self.jobs.list()
        self.assertEqual((dead.id, self.kv.get("n").value), ("poison", b"3"))
        self.assertIn(int(dead.worker.split()[1]), [each.pid for each in workers])

    def test_a_child_of_a_handler_can_be_terminated(self):
        self.jobs.put("")
        worker = self.start(FORKS)
        self.assertEqual((worker.wait(), self.jobs.list()), (0, []), worker.output)

    def test_a_job_that_keeps_the_gil(self):
        self.jobs.put("")
        worker = self.start(KEEPS_THE_GIL)
        self.assertEqual(worker.wait(), 0, worker.output)
        self.assertEqual((self.kv.get("n").value, self.jobs.list()), (b"1", []))

    def test_beside_the_last_release(self):
        """Each release alone finishes the other's delayed job, and then both put and work."""
        old = releases.of_last("python")
        marked = self.kv.queue("q", attempts_max=1, strict_attempts=True)  # which that ignores
        marked.put(f"first {time.time() + 3}", Get("k"), id="order-7", delay_seconds=3)
        programs = [self.start(MIXED, "old", old)]
        self.until(lambda: self.kv.get("effect:first"))
        programs += [self.start(MIXED, "new"), self.start(MIXED, "also-old", old)]
        self.until(lambda: self.kv.count("effect:") == 61 or any(e.status for e in programs))
        (self.processes.directory / "stop").touch()
        for each in programs:
            self.assertEqual(each.wait(), 0, each.output)
        self.assertEqual({each.value for each in self.kv.scan("effect:")}, {b"1"})
        self.assertTrue(self.kv.get("by:new"))
        with self.assertRaises(TimeoutError), self.jobs.take(wait_seconds=0):
            pass
        self.assertEqual([e.key for e in self.kv.scan("q:") if b":due:" not in e.key], [])
