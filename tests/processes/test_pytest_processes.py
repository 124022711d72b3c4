"""The pytest plugin keeps tests away from a real cluster, however many processes run them."""

from __future__ import annotations

from tests.processes.test_pytest_plugin import CONFTEST, MARKED_TESTS, PluginCase

GUIDE = """
[tool.pytest.ini_options]
addopts = "-p kvtwist.testing.pytest_plugin"
kvtwist_autouse = true
"""

DELETING = """
import os, subprocess, sys, pytest
from kvtwist.blocking import Client

kv = Client(os.environ["REAL"])
kv.delete_prefix("order:")

@pytest.mark.parametrize("number", range(4))
def test_delete(kvtwist_client, number):
    kv.delete_prefix("order:")
    kv.put("order:test", "x")
    assert kvtwist_client.count() == 1
    child = "import os, kvtwist.blocking as b; b.Client(os.environ['REAL']).delete('order:1')"
    subprocess.run([sys.executable, "-c", child], check=True)
"""

LEFT_BEHIND = """
import atexit, os, threading
from kvtwist.blocking import Client

def write():
    Client().put("leak", "")
    Client(os.environ["REAL"]).delete("order:1")
    print("written")

def test_leave():
    atexit.register(write)
    threading.Thread(target=lambda: (threading.main_thread().join(), write())).start()
"""

NESTING = """
import subprocess, sys

def test_another_pytest(kvtwist_client):
    subprocess.run([sys.executable, "-m", "pytest", "inner.py", "-k", "0"], check=True)
"""

UNPROTECTED = """
from kvtwist.blocking import Client

def test_real():
    with Client() as kv:
        assert kv.get("order:1")
"""


class ProcessesTests(PluginCase):
    def setUp(self) -> None:
        super().setUp()
        self.real = self.export_a_cluster()
        self.exported["REAL"] = self.real.peers

    def assert_untouched(self, output: str, passed: int) -> None:
        self.assertEqual(self.real.kvcli("scan", "").stdout.split(), [b"order:1", b"real"])
        self.assertIn(f"\n{passed} passed", output)
        self.assertNotIn("a client used", output)

    def test_workers_are_redirected(self) -> None:
        (self.processes.directory / "pyproject.toml").write_text(GUIDE)
        self.assert_untouched(self.run_pytest(DELETING, "-n", "2", conftest=""), 4)

    def test_new_clients_after_the_run(self) -> None:
        (self.processes.directory / "pyproject.toml").write_text(GUIDE)
        output = self.run_pytest(LEFT_BEHIND, conftest="")
        self.assert_untouched(output, 1)
        self.assertEqual(output.count("written"), 2, output)

    def test_a_pytest_that_a_test_starts(self) -> None:
        (self.processes.directory / "inner.py").write_text(DELETING)
        self.assert_untouched(self.run_pytest(NESTING), 1)

    def test_a_marked_test_of_a_worker_gets_the_real_variables(self) -> None:
        (self.processes.directory / "pyproject.toml").write_text(GUIDE)
        self.assert_untouched(self.run_pytest(MARKED_TESTS, "-n", "1", conftest=""), 5)
        marked = UNPROTECTED + "import pytest; pytestmark = pytest.mark.kvtwist_no_redirect"
        self.assert_untouched(self.run_pytest(marked, "-n", "1", conftest=""), 1)

    def test_the_warning_of_a_worker(self) -> None:
        """Also if only the test file names the plugin, so that the controller does not load it."""
        for tests, conftest in ((UNPROTECTED, CONFTEST), (CONFTEST + UNPROTECTED, "")):
            output = self.run_pytest(tests, "-n", "2", "-Werror", conftest=conftest)
            self.assertIn("\n1 passed", output)
            self.assertEqual(output.count(f"a client used 127.0.0.1{self.real.peers}, which"), 1)


class TomlTests(PluginCase):
    def test_numbers_and_lists(self) -> None:
        """Text works too."""
        tests = "def test(pytestconfig): pass"
        for table in ("tool.pytest", "tool.pytest.ini_options"):
            for seconds, addresses, expected in (
                ("120", '[":18001", ":18002"]', "1 passed"),
                ('"0.5"', '":18001,:18002"', "1 passed"),
                ("-0.5", '""', "ERROR: kvtwist_start_seconds is a positive number"),
                ("true", '""', "ERROR: kvtwist_start_seconds is a positive number"),
                ("1", '[":18001", "a:b"]', "ERROR: kvtwist_redirect: "),
                ("1", "[18001.5]", "ERROR: kvtwist_redirect"),
            ):
                text = f"[{table}]\nkvtwist_start_seconds={seconds}\nkvtwist_redirect={addresses}"
                (self.processes.directory / "pyproject.toml").write_text(text)
                self.assertIn(expected, self.run_pytest(tests), text)
