"""The blocking client and workers work under gevent, whether or not it patches threads."""

import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.client.node_thread import NodeThread
from tests.interop.programs import clean, installed
from tests.interop.test_hosts import FROM_PYPI
from tests.processes.nodes import CHECKOUT

HANG_SECONDS = 40
CLIENT = """
import logging, sys, threading, time
from kvtwist.blocking import Client

def report(call):
    time.sleep(0.01)
    reports.append(call.operation)

logging.basicConfig(stream=sys.stdout, format="%(levelname)s")
reports, changed = [], threading.Semaphore(0)
with Client(on_call=report) as kv, kv.mirror("m/", on_change=lambda _: changed.release()):
    for value in "ab":
        kv.queue("q").put(value, id="same", exist_ok=True)
        kv.put("m/key", value)
        assert changed.acquire(timeout=10)
        time.sleep(1.2)  # the threads become idle
    kv.queue("q").work(lambda job: print(job.value), until_empty=True)
    kv.increment("last")
print("increment" in reports)
"""
HANDLERS = """
import asyncio, time

def plain(job):
    time.sleep(0.01)
    job.done(result=job.value)

async def coroutine(job):
    await asyncio.sleep(0.01)
    await job.done(result=job.value)
"""


class PatchAllTests(SynchronousTestCase):
    patching = "from gevent import monkey; monkey.patch_all()"

    def setUp(self):
        self.node, self.directory = NodeThread(), self.enterContext(TemporaryDirectory())
        self.addCleanup(self.node.stop)

    def python(self, *arguments, status=0):
        path = f"PYTHONPATH={CHECKOUT}:{installed(*FROM_PYPI)}"
        peers = f"KVTWIST_PEERS=localhost{self.node.peers}"
        command = clean(path, peers, sys.executable, *arguments)
        ended = subprocess.run(
            command, cwd=self.directory, capture_output=True, text=True, timeout=HANG_SECONDS
        )
        self.assertEqual(ended.returncode, status, ended.stderr)
        self.assertNotIn("Traceback", ended.stderr)
        return ended.stderr if status else ended.stdout

    def test_client(self):
        self.assertEqual(self.python("-c", self.patching + CLIENT), "WARNING\nb'a'\nTrue\n")

    def test_client_imported_first(self):
        program = f"import kvtwist.blocking\n{self.patching}{CLIENT}"
        self.assertEqual(self.python("-c", program), "WARNING\nb'a'\nTrue\n")

    def work(self, handler, pool, status=0):
        Path(self.directory, "app.py").write_text(self.patching + HANDLERS)
        line = f"queue work app:{handler} q --until-empty" + (f" --pool {pool}" if pool else "")
        return self.python(f"{sysconfig.get_path('scripts')}/kvcli", *line.split(), status=status)

    def check_worker(self, handler, pool):
        jobs = self.enterContext(Client(self.node.peers)).queue("q")
        values = [b"a", bytes(500_000), b"c"]  # one fills the buffer of a child's socket
        ids = [*map(jobs.put, values)]
        self.work(handler, pool)
        self.assertEqual([*map(jobs.result, ids)], values)

    def test_thread_pool(self):
        self.check_worker("plain", "thread")

    def test_the_default_is_threads(self):
        self.patching += "\nprint('imported')"
        self.assertEqual(self.work("plain", None), "imported\n")

    def test_process_pool(self):
        self.check_worker("plain", "process")

    def test_coroutines(self):
        self.check_worker("coroutine", "thread")

    def test_coroutines_in_processes(self):
        self.check_worker("coroutine", "process")


class RealThreadTests(PatchAllTests):
    """``import grequests`` patches in this way."""

    patching = "from gevent import monkey; monkey.patch_all(thread=False, select=False)"

    def test_process_pool(self):
        self.assertIn("call gevent.monkey.patch_all()", self.work("plain", "process", status=2))
        self.patching = f"{PatchAllTests.patching}\n{self.patching}"
        self.check_worker("plain", "process")


class RealThreadsWithPatchedSelectTests(RealThreadTests):
    patching = "from gevent import monkey; monkey.patch_all(thread=False)"
