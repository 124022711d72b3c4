"""``manage.py test`` with `KvtwistRunner`, beside a cluster that it must not touch."""

import multiprocessing
import signal
import sys
from contextlib import closing

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.client.node_thread import NodeThread
from tests.processes.nodes import Processes

MANAGE = """
import multiprocessing, os, sys
sys.modules["pytest"] = None
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
if __name__ == "__main__":
    multiprocessing.set_start_method(os.environ.get("START", "fork"))
    from django.core.management import execute_from_command_line
    execute_from_command_line(sys.argv)
"""
SETTINGS = """
import os
SECRET_KEY = "x"
INSTALLED_APPS = ["store"]
CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"
KVTWIST = {"peers": os.environ.get("IN_SETTINGS"), "timeout_seconds": 20}
TEST_RUNNER = os.environ.get("RUNNER", "kvtwist.testing.django_runner.KvtwistRunner")
"""
STORE = """
import atexit, os
from django.conf import settings
from kvtwist.blocking import Client

kv = Client(os.environ.get("IN_CODE") or settings.KVTWIST["peers"], timeout_seconds=20)
if "EARLY" in os.environ:
    kv.get("real")
"""
OWN_RUNNER = """
import json, os, unittest
from kvtwist.testing.django_runner import KvtwistRunner

class Runner(KvtwistRunner):
    kvtwist_redirect = os.environ.get("IN_CODE", "")
    kvtwist_start_seconds = json.loads(os.environ.get("START_SECONDS", "60"))
    if "NODES" in os.environ:
        kvtwist_nodes = json.loads(os.environ["NODES"])

    def run_suite(self, suite):  # as runners with reports of their own do
        return unittest.TextTestRunner().run(suite)
"""
TESTS = """
import atexit, os, subprocess, sys, time, unittest
from django.core.cache import cache
from django.test import Client, SimpleTestCase
from store import kv

kv.put("at import", "")
atexit.register(kv.put, "at exit", "")

@unittest.skip("later")
class A(SimpleTestCase):
    def test(self):
        pass

class B(SimpleTestCase):
    @classmethod
    def setUpClass(cls):
        kv.put("torn down", "")
        raise unittest.SkipTest

    def test(self):
        pass

class First(SimpleTestCase):
    @classmethod
    def setUpClass(cls):
        assert not kv.get("mine") and not kv.get("at import") and not kv.get("torn down")
        cls.addClassCleanup(kv.put, "torn down", "")
        cls.browser = Client()
        cls.key = cls.browser.session.session_key
        cache.set(cls.__name__, "for the class", 500)

    @classmethod
    def tearDownClass(cls):
        assert cache.get(cls.__name__)

    def test_one(self):
        cached, session = kv.scan()
        self.assertTrue(400 < cached.ttl_seconds <= 500)
        self.assertEqual(cache.get(type(self).__name__), "for the class")
        self.assertTrue(self.browser.session.exists(self.key))
        self.browser.session.flush()
        cache.clear()
        cache.set("a", 1)
        self.client.session.save()
        kv.queue("mail").put("close account 1")
        child = "from kvtwist.blocking import Client; Client().put('mine', 'child')"
        subprocess.run([sys.executable, "-c", child], check=True)
        self.assertEqual(kv.get("mine").value, b"child")
        self.assertEqual(len([*kv.scan("django:cache:"), *kv.scan("session:")]), 2)
        if "HANG" in os.environ:
            print("hangs", flush=True)
            time.sleep(60)

    test_two = test_one

class Second(First):
    pass
"""
SUBTEST = """
import copyreg, types, unittest

copyreg.pickle(types.TracebackType, lambda _: (type(None), ()))  # in place of tblib

class First(unittest.TestCase):
    def test(self):
        with self.subTest(size=7):
            self.fail("too large")

class Second(unittest.TestCase):
    def test(self):
        pass
"""
NODES = """
from kvtwist.client import redirects
print("nodes:", len(redirects.active.peers))
"""


class ProjectCase(SynchronousTestCase):
    """A Django project whose real cluster has one cache entry."""

    def setUp(self):
        self.real = NodeThread()
        self.addCleanup(self.real.stop)
        self.kv = self.enterContext(Client(self.real.peers))
        self.kv.put("django:cache::real", "")
        self.processes = self.enterContext(closing(Processes(nodes=0)))
        self.temporary = self.processes.directory / "tmp"
        self.temporary.mkdir()
        files = {"manage": MANAGE, "settings": SETTINGS, "store": STORE, "own": OWN_RUNNER}
        for name, text in (files | {"test_shop": TESTS}).items():
            (self.processes.directory / f"{name}.py").write_text(text)

    def start(self, *arguments, **variables):
        exported = [f"{n}={v}" for n, v in (variables | {"TMPDIR": self.temporary}).items()]
        command = ("env", *exported, sys.executable, "manage.py", "test", *arguments)
        return self.processes.run(command, "manage")

    def assert_ends(self, program, status, text):
        self.assertTrue(program.ends_within(120))
        self.assertIn(text, program.output)
        self.assertEqual(program.status, status, program.output)
        self.assertEqual([each.key for each in self.kv.scan()], [b"django:cache::real"])
        self.assertEqual([*self.temporary.glob("kvtwist*")], [])


class RunnerTests(ProjectCase):
    def assert_passes(self, *arguments, **variables):
        program = self.start(*arguments, **variables)
        self.assert_ends(program, 0, "OK (skipped=2)")
        self.assertNotIn("Traceback", program.output)
        return program.output

    def test_addresses_from_the_environment(self):
        self.assertNotIn(
            "kvtwist:", self.assert_passes("--debug-sql", KVTWIST_PEERS=self.real.peers)
        )

    def test_in_parallel_with_addresses_from_the_settings(self):
        for method in multiprocessing.get_all_start_methods():
            self.assert_passes("--parallel=2", IN_SETTINGS=self.real.peers, START=method)

    def test_addresses_in_the_code_and_a_call_before_the_runner_exists(self):
        output = self.assert_passes(IN_CODE=self.real.peers, RUNNER="own.Runner", EARLY=1)
        self.assertIn("which is not the test cluster", output)

    def test_ctrl_c(self):
        program = self.start(KVTWIST_PEERS=self.real.peers, HANG=1)
        program.wait_for("hangs", 120)
        while not program.ends_within(0.5):  # Django's first Ctrl-C waits for the running test
            program.signal(signal.SIGINT)
        self.assertEqual([each.key for each in self.kv.scan()], [b"django:cache::real"])

    def test_what_cannot_start_runs_no_test(self):
        own = {"RUNNER": "own.Runner", "KVTWIST_PEERS": self.real.peers}
        slow = self.start(START_SECONDS=0.01, **own)
        self.assert_ends(slow, 1, "CommandError: a node did not start in 0.01 s")
        self.assert_ends(self.start(START_SECONDS='"60"', **own), 1, "is a positive number")
        wrong = self.start(IN_SETTINGS="no address", IN_CODE=self.real.peers, **own)
        self.assert_ends(wrong, 1, "CommandError: kvtwist_redirect, KVTWIST or CACHES")
        for nodes in ("0", "2", "true", "1.0", '"1"'):
            self.assert_ends(self.start(NODES=nodes, **own), 1, "kvtwist_nodes is 1 or 3, not")

    def test_three_nodes_or_one(self):
        (self.processes.directory / "test_nodes.py").write_text(NODES)
        own = {"RUNNER": "own.Runner", "KVTWIST_PEERS": self.real.peers}
        self.assertIn("nodes: 1", self.assert_passes(NODES=1, **own))
        self.assert_ends(self.start("test_nodes", **own), 0, "nodes: 3")

    def test_failed_subtest_in_parallel(self):
        (self.processes.directory / "subtest.py").write_text(SUBTEST)
        program = self.start("subtest", "--parallel=2", KVTWIST_PEERS=self.real.peers)
        self.assert_ends(program, 1, "FAILED (failures=1)")
        self.assertRegex(program.output, r"(?s)FAIL: .*\(size=7\).*too large")
