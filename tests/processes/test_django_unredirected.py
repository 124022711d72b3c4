"""Test runs without `KvtwistRunner`. `assert_ends` checks that the real cluster is untouched."""

import multiprocessing
import sys
from importlib.util import find_spec

import django

from tests.processes.test_django_runner import ProjectCase

SETTINGS = """
import json, os
SECRET_KEY = "x"
INSTALLED_APPS = ["store"]
CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
CACHES["ignoring"] = CACHES["default"] | {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}
KVTWIST = {"timeout_seconds": 20}
if "NO_CACHE" in os.environ:
    del CACHES, TASKS
    INSTALLED_APPS = ["kvtwist.django"]
if "APP" in os.environ:
    INSTALLED_APPS += ["kvtwist.django"]
if "OFF" in os.environ:
    KVTWIST_NO_REDIRECT = json.loads(os.environ["OFF"])
if "NAMED" in os.environ:
    KVTWIST["peers"] = os.environ.pop("KVTWIST_PEERS", None) or os.environ["NAMED"]
"""
STORE = """
import os
from django.conf import settings
from django.core.cache import caches
from kvtwist.blocking import Client

cache, kv = caches["default"], Client(**settings.KVTWIST)
if "EARLY" in os.environ:
    cache.get("early")
    kv.get("early")
"""
CLEARING = """
from threading import Thread
import django
from django.core.cache import caches
from django.test import SimpleTestCase
from store import cache, kv

if django.VERSION >= (6,):
    from django.tasks import task

    @task
    def mail():
        pass

class First(SimpleTestCase):
    def test(self):
        (first_use := Thread(target=cache.clear)).start()
        first_use.join()
        self.assertIsNone(kv.get("django:cache::real"))
        kv.put("own", "")
        caches["ignoring"].set("a", 1)
        self.assertEqual(cache.get("a"), 1)
        self.client.session
        if django.VERSION >= (6,):
            mail.enqueue()

class Second(First):
    def test(self):
        cache.set("b", 1)
        kv.put("own", "")
"""
MARKED = """
import pytest
from store import cache, kv

def test_first():
    kv.put("own", "")

@pytest.mark.kvtwist_no_redirect
def test_on_purpose():
    assert kv.get("django:cache::real") is not None
"""
SPAWNING = """
import subprocess, sys
from django.test import SimpleTestCase

class First(SimpleTestCase):
    def test(self):
        program = "from kvtwist.blocking import Client; Client().put('own', '')"
        subprocess.run([sys.executable, "-c", program], check=True)
"""
COLLECTING = """
from store import cache, kv
cache.clear()
kv.put("own", "")

def test():
    pass
"""
READING = """
import os
from kvtwist.blocking import Client

PEERS = os.environ["KVTWIST_PEERS"]
Client(PEERS).put("own", "")
"""
LATE = """
from conftest import PEERS, Client

def test(kvtwist_client):
    Client(PEERS).put("own", "")
    assert kvtwist_client.get("own")
"""
ALONE = """
from django.core.cache import cache

def test():
    assert cache.add("first", 1)
"""
BROKEN = """
from kvtwist.testing import processes
processes.TWISTD = ("false",)
from django.core.cache import cache
from django.test import SimpleTestCase

class First(SimpleTestCase):
    def test(self):
        cache.clear()
"""
SERVER = """
import sys, django.test
from django.core import mail
from django.core.cache import cache
mail.outbox = []  # as the locmem backend does
print("entry:", cache.get("a"), "kvtwist.testing" in sys.modules)
"""


class UnredirectedTests(ProjectCase):
    def setUp(self):
        super().setUp()
        files = {"settings": SETTINGS, "store": STORE, "clearing": CLEARING, "spawning": SPAWNING}
        files |= {"marked": MARKED, "broken": BROKEN, "collecting": COLLECTING}
        files |= {"late": LATE, "alone": ALONE}
        for name, text in files.items():
            (self.processes.directory / f"{name}.py").write_text(text)

    def python(self, *arguments, **variables):
        variables |= {"KVTWIST_PEERS": self.real.peers, "DJANGO_SETTINGS_MODULE": "settings"}
        exported = [f"{n}={v}" for n, v in (variables | {"TMPDIR": self.temporary}).items()]
        return self.processes.run(("env", *exported, sys.executable, *arguments), "python")

    def manage(self, *arguments, **variables):
        return self.python("manage.py", "test", *arguments, **variables)

    def pytest(self, *arguments, **variables):
        if find_spec("pytest_django") is None:
            self.skipTest("needs pytest-django")
        options = ("-p", "pytest_django.plugin", "-o", "log_cli=true", *arguments)
        return self.python("-m", "pytest", *options, PYTEST_DISABLE_PLUGIN_AUTOLOAD=1, **variables)

    def assert_clears(self, program):
        self.assertTrue(program.ends_within(120))
        self.assertEqual(program.status, 0, program.output)
        self.assertIsNone(self.kv.get("django:cache::real"))

    def test_each_backend_and_own_clients(self):
        self.assert_ends(self.manage("clearing"), 0, "Ran 2 tests")

    def test_connections_from_before_the_tests_and_addresses_in_the_settings(self):
        self.assert_ends(self.manage("clearing", EARLY=1, NAMED=self.real.peers), 0, "Ran 2 tests")

    def test_in_parallel(self):
        unsupported = {"forkserver"} if django.VERSION < (6,) else set()
        for method in {*multiprocessing.get_all_start_methods()} - unsupported:
            program = self.manage("clearing", "--parallel=2", START=method)
            self.assert_ends(program, 0, "Ran 2 tests")

    def test_a_subprocess_before_any_client(self):
        self.assert_ends(self.manage("spawning", NO_CACHE=1), 0, "Ran 1 test")

    def test_no_node_can_start(self):
        program = self.manage("broken")
        self.assert_ends(program, 1, "ImproperlyConfigured: tests must not use the real kvtwist")

    def test_the_real_cluster_on_purpose(self):
        runner = "--testrunner=kvtwist.testing.django_runner.KvtwistRunner"
        self.assert_ends(self.manage("clearing", runner, OFF="true"), 1, "contradicts")
        self.assert_ends(self.manage("clearing", OFF='"no"'), 1, "is True or False, not 'no'")
        self.assert_clears(self.manage("clearing", OFF="true"))

    def test_outside_of_tests(self):
        program = self.python("manage.py", "shell", "-c", SERVER)
        self.assert_ends(program, 0, "entry: None False")

    def test_pytest_without_the_plugin(self):
        self.assert_ends(self.pytest("clearing.py", EARLY=1), 0, "2 passed")

    def test_pytest_during_collection(self):
        self.assert_ends(self.pytest("collecting.py"), 0, "1 passed")

    def test_pytest_and_a_subprocess_before_any_client(self):
        self.assert_ends(self.pytest("spawning.py", NO_CACHE=1), 0, "1 passed")

    def test_pytest_with_the_plugin_in_a_conftest(self):
        conftest = self.processes.directory / "conftest.py"
        conftest.write_text('pytest_plugins = ["kvtwist.testing.pytest_plugin"]')
        self.assert_ends(self.pytest("spawning.py", NO_CACHE=1), 0, "1 passed")
        self.assert_ends(self.pytest("marked.py", APP=1), 0, "2 passed")
        self.assert_clears(self.pytest("clearing.py", "--kvtwist-no-redirect", APP=1))

    def test_pytest_and_addresses_that_were_read_before_the_plugin(self):
        conftest = self.processes.directory / "conftest.py"
        conftest.write_text(READING + 'pytest_plugins = ["kvtwist.testing.pytest_plugin"]')
        self.assert_ends(self.pytest("late.py", APP=1), 0, "1 passed")

    def test_each_worker_of_xdist_has_its_own_cache(self):
        if find_spec("xdist") is None:
            self.skipTest("needs pytest-xdist")
        (self.processes.directory / "conftest.py").write_text(READING)
        program = self.pytest("alone.py", "-p", "xdist.plugin", "-n2", "--dist=each")
        self.assert_ends(program, 0, "2 passed")

    def test_pytest_with_the_plugin(self):
        plugin = ("-p", "kvtwist.testing.pytest_plugin")
        self.assert_ends(self.pytest("marked.py", *plugin), 0, "2 passed")
        always = ("-o", "kvtwist_autouse=true")
        named = self.pytest("clearing.py", *plugin, *always, NAMED=self.real.peers)
        self.assert_ends(named, 0, "2 passed")
        self.assert_clears(self.pytest("clearing.py", *plugin, "--kvtwist-no-redirect"))
