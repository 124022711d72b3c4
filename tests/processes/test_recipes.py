"""The manual's recipes, as they are printed, survive the slips of operators and callers."""

import io
import os
import subprocess
import sys
import time
from contextlib import redirect_stdout
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from unittest import TestCase, mock, skipUnless

from fastapi.testclient import TestClient

from kvtwist.blocking import Client
from kvtwist.errors import InvalidValue, OutcomeUnknown
from tests.manual import block
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, Processes

TASKS = "guides/common-tasks.md"
FRAMEWORKS = "guides/flask-fastapi.md"
LONG = "x" * 5000
BAD_SETTINGS = (
    '{"page_size": 50}',
    '{"signup_open": false, "page_size": 50}',
    '{"signups_open": false, "page_size": "many"}',
    '{"signups_open": false, "page_size": 0}',
    '{"signups_open": false',
    "",
)


def wait_until(condition):
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


class RecipeCase(TestCase):
    def setUp(self):
        self.processes = Processes(1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.enterContext(mock.patch.dict(os.environ, KVTWIST_PEERS=self.processes.peers))
        self.enterContext(mock.patch("logging.lastResort.level", 100))
        self.kv = self.enterContext(Client(timeout_seconds=SECONDS_MAX))
        self.kv.put("ready", "")

    def start(self, page, text):
        """Run the block with *text*, as a newly started process would."""

        def client(**options):  # a busy machine needs more than the pages' short timeouts
            return self.enterContext(Client(timeout_seconds=3))

        module = sys.modules["recipe"] = ModuleType("recipe")
        self.addCleanup(sys.modules.pop, "recipe", None)
        with mock.patch("kvtwist.blocking.Client", client), redirect_stdout(io.StringIO()):
            exec(block(page, text), vars(module))
        return module

    def begin_outage(self):
        self.processes.nodes[1].kill()


class SettingsTests(RecipeCase):
    def test_no_mistake_opens_sign_ups(self):
        self.kv.put("config/web", '{"signups_open": false, "page_size": 30}')
        running = self.start(TASKS, "class Settings")
        for value in BAD_SETTINGS:
            with self.subTest(value), self.assertLogs("kvtwist") as logs:
                self.kv.put("config/web", value)
                started = self.start(TASKS, "class Settings")
                self.assertFalse(started.settings().signups_open)
                wait_until(lambda: logs.records and running.mirror().invalid)
                wait_until(lambda v=value: running.mirror().invalid["web"].value == v.encode())
                self.assertEqual(dict(running.settings()), {"signups_open": False, "page_size": 30})
                self.assertEqual({each.levelname for each in logs.records}, {"WARNING"})
                self.assertRaises(InvalidValue, running.change, page_size=5)
                started.mirror().close()
        self.kv.delete("config/web")
        wait_until(lambda: running.settings() == running.FALLBACK)
        self.assertFalse(running.settings().signups_open)

    def test_changes_and_an_outage(self):
        recipe = self.start(TASKS, "class Settings")
        recipe.change(signups_open=True)
        recipe.change(page_size=50)
        self.assertRaises(ValueError, recipe.change, signup_open=False)
        expected = {"signups_open": True, "page_size": 50}
        self.assertEqual(self.kv.get_json("config/web"), expected)
        wait_until(lambda: dict(recipe.settings()) == expected)
        self.begin_outage()
        wait_until(lambda: not recipe.mirror().is_in_sync)
        self.assertEqual(dict(recipe.settings()), expected)


class TaskTests(RecipeCase):
    def test_rate_limit(self):
        browser = self.start(TASKS, "PER_MINUTE").app.test_client()
        self.kv.put("rate:bob", "0")  # without a TTL
        responses = [browser.get("/search/bob") for _ in range(5)]
        self.assertEqual([each.status_code for each in responses], [200, 200, 200, 429, 429])
        self.assertLessEqual(self.kv.get("rate:bob").ttl_seconds, 60)
        self.assertEqual(browser.get(f"/search/{LONG}").status_code, 400)
        self.begin_outage()
        self.assertEqual(browser.get("/search/carol").status_code, 503)

    def test_progress_of_any_id(self):
        status = self.start(TASKS, "def status").status
        for job_id in ("", LONG, "\ud800", "nobody's"):
            self.assertEqual(status(job_id), ("unknown", None))

    def test_a_deposit_is_repeated(self):
        recipe = self.start("guides/production.md", "def deposit")  # deposits 30 as p-1
        self.assertEqual(recipe.deposit("p-1", 30), "deposited")
        self.assertEqual(recipe.deposit("p-2", 5), "deposited")
        self.assertEqual(self.kv.get("balance").value, b"35")
        with mock.patch.object(recipe.kv, "transaction", side_effect=OutcomeUnknown):
            self.assertIn("try again", recipe.deposit("p-3", 5))


class FrameworkTests(RecipeCase):
    def test_flask(self):
        self.assert_answers(self.start(FRAMEWORKS, "app = Flask").app.test_client())

    def test_fastapi(self):
        with TestClient(self.start(FRAMEWORKS, "app = FastAPI").app) as browser:
            self.assert_answers(browser)

    def assert_answers(self, browser):
        self.kv.put("email:alice", "alice@example.org")
        for user, status in (("alice", 200), ("bob", 404), (LONG, 400)):
            self.assertEqual(browser.post(f"/reminders/{user}").status_code, status)
        self.begin_outage()
        self.assertEqual(browser.post("/reminders/alice").status_code, 503)


@skipUnless(find_spec("mypy"), "needs mypy")
class TypeTests(TestCase):
    def test_mypy_accepts_the_recipes(self):
        directory = Path(self.enterContext(TemporaryDirectory()))
        for name, text in (("settings", "class Settings"), ("rate", "PER_MINUTE")):
            (directory / f"{name}.py").write_text(block(TASKS, text))
        options = "--strict", "--follow-imports=silent", f"--cache-dir={directory / 'cache'}"
        command = (sys.executable, "-m", "mypy", *options, *directory.glob("*.py"))
        done = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
