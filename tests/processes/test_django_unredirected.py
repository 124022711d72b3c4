"""Test runs that ignore ``TEST_RUNNER``, as those of editors and of pytest-django do."""

import multiprocessing
import sys
from importlib.util import find_spec

import django

from tests.processes.test_django_runner import OWN_RUNNER, ProjectCase

REPLACED = "--testrunner=django.test.runner.DiscoverRunner"
WARNING = "kvtwist is using the real cluster"
REFUSAL = "ImproperlyConfigured: KVTWIST_REQUIRE_TEST_CLUSTER forbids using the real cluster"

SETTINGS = """
import json, os
SECRET_KEY = "x"
INSTALLED_APPS = ["store"]
CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
CACHES["ignoring"] = CACHES["default"] | {"OPTIONS": {"IGNORE_EXCEPTIONS": True}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}
KVTWIST = {"timeout_seconds": 20}
TEST_RUNNER = os.environ.get("RUNNER", "kvtwist.testing.django_runner.KvtwistRunner")
if "REQUIRE" in os.environ:
    KVTWIST_REQUIRE_TEST_CLUSTER = json.loads(os.environ["REQUIRE"])
"""
STORE = """
import os
from django.core.cache import caches

cache = caches["default"]
if "EARLY" in os.environ:
    cache.get("early")
"""
CLEARING = """
from django.test import SimpleTestCase
from store import cache

class First(SimpleTestCase):
    @classmethod
    def setUpClass(cls):
        cache.get("a")

    def test(self):
        cache.clear()

class Second(First):
    pass
"""
REFUSED = """
import django
from django.core.cache import caches
from django.core.exceptions import ImproperlyConfigured
from django.test import SimpleTestCase

if django.VERSION >= (6,):
    from django.tasks import task

    @task
    def mail():
        pass

class First(SimpleTestCase):
    def test(self):
        cache = caches["ignoring"]
        calls = [cache.clear, lambda: cache.get("a"), lambda: cache.set("a", 1)]
        calls += [lambda: cache.get_or_set("a", 1), lambda: self.client.session]
        for call in calls + ([mail.enqueue] if django.VERSION >= (6,) else []):
            with self.assertRaisesRegex(ImproperlyConfigured, "TEST_RUNNER.*pytest plugin"):
                call()

class Second(First):
    pass
"""
CIRCULAR = """
from django.core.cache import cache
from kvtwist.testing.django_runner import KvtwistRunner

cache.get("a")
from clearing import First

class Runner(KvtwistRunner):
    pass
"""
SILENCING = """
import logging
from django.test.runner import DiscoverRunner

logging.disable()

class Runner(DiscoverRunner):
    pass
"""
LOGGING = """
import logging
from store import cache

def test(caplog):
    cache.get("a")
    logging.getLogger("shop").warning("sold out")
    assert caplog.messages == ["sold out"]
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
        files = {"settings": SETTINGS, "store": STORE, "clearing": CLEARING, "refused": REFUSED}
        for name, text in (files | {"circular": CIRCULAR}).items():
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
        options = ("-p", "pytest_django.plugin", "-o", "log_cli=true", "clearing.py", *arguments)
        return self.python("-m", "pytest", *options, PYTEST_DISABLE_PLUGIN_AUTOLOAD=1, **variables)

    def assert_clears(self, program, warnings):
        self.assertTrue(program.ends_within(120))
        self.assertEqual(program.status, 0, program.output)
        self.assertEqual(program.output.count(WARNING), warnings, program.output)
        self.assertEqual([*self.kv.scan()], [])
        self.kv.put("django:cache::real", "")

    def test_one_warning_which_is_no_error(self):
        program = self.python("-W", "error", "manage.py", "test", "clearing", REPLACED)
        self.assert_clears(program, warnings=1)
        self.assertRegex(program.output, "TEST_RUNNER.*pytest plugin.*REQUIRE_TEST_CLUSTER")

    def test_each_backend_refuses(self):
        self.assert_ends(self.manage("refused", REPLACED, REQUIRE="true"), 0, "Ran 2 tests")

    def test_in_parallel(self):
        unsupported = {"forkserver"} if django.VERSION < (6,) else set()
        for method in {*multiprocessing.get_all_start_methods()} - unsupported:
            program = self.manage("refused", REPLACED, "--parallel=2", REQUIRE="true", START=method)
            self.assert_ends(program, 0, "Ran 2 tests")

    def test_a_subclass_and_a_connection_from_before_the_tests(self):
        program = self.manage("clearing", REPLACED, REQUIRE="true", RUNNER="own.Runner", EARLY=1)
        self.assert_ends(program, 1, REFUSAL)

    def test_call_command(self):
        code = "import django; django.setup(); from django.core.management import call_command\n"
        code += f"call_command('test', 'clearing', {REPLACED!r})"
        self.assert_ends(self.python("-c", code, REQUIRE="true", EARLY=1), 1, REFUSAL)

    def test_a_runner_whose_module_is_waiting_for_the_cache(self):
        self.assert_clears(self.manage("circular", REPLACED, RUNNER="circular.Runner"), warnings=1)

    def test_a_runner_that_cannot_be_imported(self):
        self.assert_clears(self.manage("clearing", REPLACED, RUNNER="no.Runner"), warnings=1)

    def test_settings_that_name_another_runner(self):
        other = REPLACED.partition("=")[2]
        self.assert_clears(self.manage("clearing", RUNNER=other), warnings=0)
        self.assert_ends(self.manage("clearing", RUNNER=other, REQUIRE="true"), 1, REFUSAL)

    def test_replaced_by_a_subclass(self):
        program = self.manage("clearing", "--testrunner=own.Runner", REQUIRE="true", NODES=1)
        self.assert_ends(program, 0, "Ran 2 tests")

    def test_outside_of_tests(self):
        program = self.python("manage.py", "shell", "-c", SERVER, REQUIRE="true")
        self.assert_ends(program, 0, "entry: None False")
        self.assertNotIn(WARNING, program.output)

    def test_a_setting_that_is_no_boolean(self):
        program = self.python("manage.py", "check", REQUIRE='"false"')
        self.assert_ends(program, 1, "KVTWIST_REQUIRE_TEST_CLUSTER is True or False, not 'false'")

    def test_pytest_without_the_plugin(self):
        self.assert_ends(self.pytest(REQUIRE="true", EARLY=1), 1, REFUSAL)

    def test_pytest_imports_no_runner(self):
        (package := self.processes.directory / "project").mkdir()
        (package / "__init__.py").write_text(SILENCING)
        (package / "silencing.py").write_text(SILENCING)
        (package / "own.py").write_text(OWN_RUNNER)
        (self.processes.directory / "clearing.py").write_text(LOGGING)
        for runner in ("project.Runner", "project.silencing.Runner"):
            self.assert_ends(self.pytest(RUNNER=runner), 0, "1 passed")
        (self.processes.directory / "clearing.py").write_text(CLEARING)
        self.assert_clears(self.pytest(RUNNER="project.own.Runner"), warnings=1)

    def test_pytest_with_the_plugin(self):
        plugin = ("-p", "kvtwist.testing.pytest_plugin")
        redirected = self.pytest(*plugin, "-o", "kvtwist_autouse=true", REQUIRE="true")
        self.assert_ends(redirected, 0, "2 passed")
        self.assert_ends(self.pytest(*plugin, REQUIRE="true"), 1, REFUSAL)
        on_purpose = self.pytest(*plugin, "--kvtwist-no-redirect", REQUIRE="true")
        self.assert_clears(on_purpose, warnings=0)
