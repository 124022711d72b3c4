"""The pytest fixture `kvtwist_cluster`, as users have it."""

from __future__ import annotations

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.processes import free_ports
from tests.processes.nodes import Processes, environment

CONFTEST = 'pytest_plugins = ["kvtwist.testing.pytest_plugin"]\n'

EXIT_HANDLER = """
import atexit, sys
atexit.register(lambda: print("at exit:", sys.modules["app"].kv.increment("exits").number))
"""

TESTS = '''
import pytest
from kvtwist.blocking import Client
from kvtwist.errors import Unavailable

seen = []
clients = []

@pytest.mark.parametrize("name", ["node-1", "node-2"])
def test_a_node_dies(kvtwist_cluster, name):
    """Nothing is lost. The next test has all nodes again, and other keys."""
    with Client(kvtwist_cluster.peers) as kv:
        key = f"{kvtwist_cluster.prefix}key"
        assert kv.get(key) is None
        kv.put(key, name)
        kvtwist_cluster.kill(name)
        assert kv.get(key).value == name.encode()
    seen.append(kvtwist_cluster.peers)

def test_a_node_returns(kvtwist_cluster):
    kvtwist_cluster.kill("node-3")
    kvtwist_cluster.start("node-3")
    with Client(kvtwist_cluster.peers.split(",")[2]) as kv:
        kv.put(kvtwist_cluster.prefix, "value")
    assert seen == [kvtwist_cluster.peers] * 2

@pytest.mark.parametrize("value", [b"first", b"second"])
def test_own_keys(kvtwist_cluster, kvtwist_client, value):
    assert kvtwist_client.count() == 0
    kvtwist_client.put("key", value)
    with Client(kvtwist_cluster.peers) as kv:
        assert kv.get(f"{kvtwist_cluster.prefix}key").value == value
    for earlier in clients:
        with pytest.raises(Unavailable, match="closed"):
            earlier.get("key")
    clients.append(kvtwist_client)

def test_wrong_name(kvtwist_cluster):
    with pytest.raises(ValueError, match="use node-1, node-2 or node-3"):
        kvtwist_cluster.kill("node-4")
'''

APP = """
import os, django.conf
from kvtwist import aio, blocking

kv = blocking.Client()
view = blocking.Client(os.environ["KVTWIST_PEERS"]).with_prefix("view:")
named = blocking.Client(os.environ["NAMED"], cert="missing.pem", cluster_id="0123abcd")
async_kv = aio.Client()
mail = kv.queue("mail")
numbers = kv.typed("number:", int)
at_import = kv.get("order:1")
django.conf.settings.configure(
    KVTWIST_NO_REDIRECT=True,  # or pytest-django's run would be redirected without the plugin
    SECRET_KEY="secret",
    KVTWIST={"peers": os.environ["DOWN"], "cluster_id": "0123abcd"},
    CACHES={
        "default": {"BACKEND": "kvtwist.django.cache.KvtwistCache", "LOCATION": os.environ["DOWN"]}
    },
)
from django.core.cache import caches
cache = caches["default"]
os.environ.update(KVTWIST_CERT="missing.pem", KVTWIST_CLUSTER_ID="0123abcd")
"""

APP_TESTS = '''
import asyncio, os, subprocess, sys, pytest, app
from kvtwist import aio
from kvtwist.blocking import Client
from kvtwist.django.sessions import SessionStore
from kvtwist.errors import Unavailable
from kvtwist.testing import SimulatedCluster

CHILD = """
import sys
from twisted.internet.task import react
from kvtwist import blocking, client
blocking.Client().increment("n")
async def main(reactor):
    kv = client.Client(reactor)
    await kv.transaction(client.Increment("n"), client.Put("other", ""))
    await kv.with_prefix(sys.argv[1]).increment("n")
react(main)
"""

@pytest.fixture
def cleaned():
    app.kv.delete_prefix("order:")
    yield
    with Client() as kv:
        kv.delete_prefix("order:")

@pytest.mark.parametrize("again", range(2))
def test_same_keys(cleaned, kvtwist_cluster, kvtwist_client, again):
    async def increment():
        async with aio.Client() as kv:
            await kv.increment("n")
        await app.async_kv.increment("n")
    asyncio.run(increment())
    for kv in (app.kv, app.named, app.kv.with_prefix(kvtwist_cluster.prefix), app.view):
        kv.increment("n")
    assert kvtwist_client.get("n").value == b"5"
    app.numbers.put("a", 7)
    assert kvtwist_client.get_json("number:a") == 7
    assert kvtwist_client.get("view:n").value == b"1"

@pytest.mark.parametrize("again", range(2))
def test_queue(kvtwist_client, again):
    app.kv.transaction(app.mail.enqueue("a"))
    app.mail.put("b")
    assert kvtwist_client.queue("mail").count() == 2
    app.mail.work(lambda job: app.kv.increment("sent"), until_empty=True)
    assert kvtwist_client.get("sent").value == b"2"

@pytest.mark.parametrize("again", range(2))
def test_django(kvtwist_client, again):
    assert app.cache.add("key", 1)
    SessionStore().create()
    assert kvtwist_client.count("django:cache:") == kvtwist_client.count("session:") == 1

def test_subprocess(kvtwist_cluster, kvtwist_client):
    subprocess.run([sys.executable, "-c", CHILD, kvtwist_cluster.prefix], check=True)
    assert kvtwist_client.get("n").value == b"3"

def test_own_variable(monkeypatch, kvtwist_cluster, kvtwist_client):
    # pytest-django starts monkeypatch before our fixtures, so it is undone after them.
    monkeypatch.setenv("KVTWIST_PEERS", kvtwist_cluster.peers)
    with Client() as kv:
        kv.increment(kvtwist_cluster.prefix + "n")
        kv.with_prefix(kvtwist_cluster.prefix).increment("n")
    assert kvtwist_client.get("n").value == b"2"

def test_other_clusters(kvtwist_cluster):
    with Client(os.environ["DOWN"], timeout_seconds=0.1) as kv, pytest.raises(Unavailable):
        kv.get("key")
    with SimulatedCluster(nodes=1) as cluster:
        assert cluster.run(cluster.client().put("key", ""))

def test_without_fixture():
    assert app.at_import.value == b"real"
    assert app.kv.get("order:1") is None
    with Client(insecure=True, cluster_id="") as kv:
        assert kv.get("order:1").value == b"real"
'''

AUTOUSE_TESTS = """
import pytest, app

@pytest.mark.parametrize("again", range(2))
def test_without_fixture(again):
    assert app.at_import is None
    assert app.kv.add("order:1", "test")
"""

OLD_TESTS = """
import os, django.conf, pytest
from django.core.cache import cache
from django.test import override_settings
from kvtwist.blocking import Client
from kvtwist.errors import Unavailable

django.conf.settings.configure(KVTWIST={"timeout_seconds": 1})
staging = Client()

def test_copy(kvtwist_client):
    kvtwist_client.put("order:1", staging.get("order:1").value)

def test_after():
    assert staging.get("order:1")

def test_cache_is_down(kvtwist_cluster):
    down = {"BACKEND": "kvtwist.django.cache.KvtwistCache", "LOCATION": os.environ["DOWN"]}
    with override_settings(CACHES={"default": down}), pytest.raises(Unavailable):
        cache.get("x")
"""

MARKED_TESTS = """
import asyncio, os, subprocess, sys, pytest
from kvtwist import aio
from kvtwist.blocking import Client

kv, async_kv = Client(os.environ["REAL"]), aio.Client(os.environ["REAL"])
view = kv.with_prefix("order:")
CHILD = "from kvtwist.blocking import Client; print(Client().get('order:1').value.decode())"

async def read():
    return await async_kv.get("order:1")

def values():
    with Client() as new:
        records = kv.get("order:1"), view.get("1"), new.get("order:1"), asyncio.run(read())
    child = subprocess.check_output([sys.executable, "-c", CHILD]).strip()
    return {child, *(each.value for each in records)}

def test_before(kvtwist_client):
    kv.put("order:1", "before")
    assert values() == {b"before"}

@pytest.mark.kvtwist_no_redirect
def test_marked(kvtwist_client):
    kvtwist_client.put("order:1", "test")
    assert values() == {b"real"}

@pytest.mark.kvtwist_no_redirect
def test_marked_without_fixture():
    assert values() == {b"real"}

def test_without_marker_or_fixture():
    kv.put("order:1", "stays redirected")

def test_afterwards(kvtwist_client):
    kv.put("order:1", "after")
    assert values() == {b"after"}
"""

UNUSED_ENQUEUE = """
import os
from kvtwist.blocking import Client

def test_value():
    with Client(os.environ["DOWN"]) as kv:
        assert kv.queue("mail").enqueue("x").value == b"x"
"""

PLUGIN = "-p", "kvtwist.testing.pytest_plugin"


CELERY_TESTS = """
import os, pytest, kvtwist.celery
from celery import Celery
from celery.contrib.testing.worker import start_worker

app = Celery(broker=os.environ["BROKER"], backend=os.environ["BROKER"])

@app.task
def double(number):
    return 2 * number

@pytest.mark.parametrize("number", [1, 2])
def test_task(kvtwist_client, number):
    result = double.delay(number)
    assert kvtwist_client.with_prefix("celery:").queue("celery").count() == 1
    with start_worker(app, perform_ping_check=False):
        assert result.get(timeout=60) == 2 * number
    assert kvtwist_client.count("celery:result:") == 1
"""


class PluginCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes(nodes=0)
        self.addCleanup(self.processes.close)
        self.exported: dict[str, str] = {}

    def run_pytest(self, tests: str, *options: str, conftest: str = CONFTEST) -> str:
        """Run pytest in a directory with these tests. Returns its output."""
        (self.processes.directory / "conftest.py").write_text(conftest)
        (self.processes.directory / "test_user.py").write_text(tests)
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "-q", *options],
            cwd=self.processes.directory,
            env=environment() | self.exported,
            capture_output=True,
            text=True,
            check=False,
            timeout=200,
        )
        return done.stdout + done.stderr

    def export_a_cluster(self) -> Processes:
        real = Processes(nodes=1)
        self.addCleanup(real.close)
        real.found()
        real.kvcli("put", "order:1", "real")
        named, down = free_ports(2)
        self.exported = {"KVTWIST_PEERS": real.peers, "NAMED": f":{named}", "DOWN": f":{down}"}
        (self.processes.directory / "app.py").write_text(APP)
        return real


class FixtureTests(PluginCase):
    def test_cluster(self) -> None:
        """All tests share three nodes, which can be killed and started."""
        self.assertIn("\n6 passed in ", self.run_pytest(TESTS))

    def test_the_application_is_redirected(self) -> None:
        """Only its read at import reaches the exported cluster, and pytest says so."""
        real = self.export_a_cluster()
        simulated = ":8001"
        named = f"kvtwist_redirect={self.exported['NAMED']},{simulated}"
        self.exported["TMPDIR"] = str(self.processes.directory)
        output = self.run_pytest(APP_TESTS, "-o", named, conftest=EXIT_HANDLER + CONFTEST)
        self.assertTrue(output.endswith("at exit: 1\n"), output)
        self.assertEqual([*self.processes.directory.glob("kvtwist-test-*")], [])
        self.assertIn("\n10 passed", output)
        self.assertIn(f"a client used 127.0.0.1{real.peers}, which is not the test", output)
        self.assertEqual(real.kvcli("scan", "").stdout.split(), [b"order:1", b"real"])

    def test_celery_is_redirected(self) -> None:
        """Whichever cluster its URLs name, and with the keys of each test apart."""
        real = self.export_a_cluster()
        self.exported["BROKER"] = f"kvtwist://{self.exported.pop('KVTWIST_PEERS')}"
        self.assertIn("\n2 passed", self.run_pytest(CELERY_TESTS, "-p", "no:django"))
        self.assertEqual(real.kvcli("scan", "").stdout.split(), [b"order:1", b"real"])

    def test_autouse_covers_imports(self) -> None:
        self.export_a_cluster()
        options = *PLUGIN, "-o", "kvtwist_autouse=true"
        output = self.run_pytest(AUTOUSE_TESTS, *options, conftest="import app")
        self.assertIn("\n2 passed", output)
        self.assertNotIn("a client used", output)

    def test_the_redirection_can_be_turned_off(self) -> None:
        self.export_a_cluster()
        marked = OLD_TESTS + "pytestmark = pytest.mark.kvtwist_no_redirect"
        for tests, *options in (
            (OLD_TESTS, "--kvtwist-no-redirect"),
            (OLD_TESTS, "-o", "kvtwist_no_redirect=true"),
            (marked, "--strict-markers"),
        ):
            output = self.run_pytest(tests, *options)
            self.assertIn("\n3 passed in ", output)
            self.assertNotIn("a client used", output)

    def test_the_marker_applies_only_to_its_test(self) -> None:
        """The order of the tests does not matter, and neither does ``kvtwist_autouse``."""
        real = self.export_a_cluster()
        self.exported["REAL"] = f"{real.peers},{self.exported['DOWN']}"  # as if a node were down
        for is_autouse in (False, True):
            options = *PLUGIN, "--strict-markers", "-o", f"kvtwist_autouse={is_autouse}"
            output = self.run_pytest(MARKED_TESTS, *options, conftest="")
            self.assertIn("\n5 passed", output)
            self.assertNotIn("a client used", output)
            self.assertEqual(real.kvcli("scan", "").stdout.split(), [b"order:1", b"real"])

    def test_autouse_needs_the_redirection(self) -> None:
        options = *PLUGIN, "-o", "kvtwist_autouse=true", "--kvtwist-no-redirect"
        self.assertIn("ERROR: kvtwist_autouse contradicts", self.run_pytest(TESTS, *options))

    def test_the_warning_of_an_unused_enqueue_can_be_ignored(self) -> None:
        """With the filter that the changelog names."""
        self.exported["DOWN"] = f":{free_ports(1)[0]}"
        self.assertRegex(self.run_pytest(UNUSED_ENQUEUE, "-Werror"), "(?s)added no job.*1 failed")
        options = "-o", "filterwarnings=error\nignore:enqueue:RuntimeWarning"
        self.assertIn("1 passed in ", self.run_pytest(UNUSED_ENQUEUE, *options))

    def test_options(self) -> None:
        for option, text in (
            ("start_seconds=0.001", "did not start in 0.001 s: raise the pytest option"),
            ("start_seconds=soon", "ERROR: kvtwist_start_seconds is a positive number"),
            ("redirect=a:b", "ERROR: kvtwist_redirect: "),
        ):
            self.assertIn(text, self.run_pytest(TESTS, "-x", "-o", f"kvtwist_{option}"))
