"""Which cluster a worker uses if neither its flags nor its environment name one."""

import os
import re
import subprocess
import sys
from contextlib import closing
from functools import wraps

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import CHECKOUT, KVCLI, Processes
from tests.processes.reader import NAMESPACES, _raise_loopback

INSIDE = "TEST_HAS_OWN_NETWORK"
AS_PID_1 = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
USES_DEFAULT = "the worker uses the default KVTWIST_PEERS=:8001"
APPLICATION = """
import os, sys
from kvtwist.blocking import Client
print("importing")
{}
def handle(job):
    print(f"<<{{job.value.decode()}} {{kv.get('name').value.decode()}}>>")
kv = Client(peers)
handlers = {{kv.queue("q"): handle}}
"""
PYDANTIC = """
from pydantic_settings import BaseSettings
class Settings(BaseSettings, env_file=".env", env_prefix="KVTWIST_"):
    peers: str
    secret: str = ""
peers = Settings().peers
"""
DEMANDING = (
    PYDANTIC,
    "import environs; env = environs.Env(); env.read_env('.env'); peers = env('KVTWIST_PEERS')",
    "import decouple; peers = decouple.config('KVTWIST_PEERS')",
    "import dotenv; peers = {**dotenv.dotenv_values('.env'), **os.environ}['KVTWIST_PEERS']",
)
LOAD_DOTENV = "import dotenv; dotenv.load_dotenv('.env'); peers = None"
FALLBACK = "peers = os.getenv('KVTWIST_PEERS', ':9100')"
FAIL_ONCE = "\nif os.path.exists('once'): os.remove('once'); raise {}('not yet')\n"


def with_two_clusters(test):
    """Run *test* in a network of its own, with a node on the default port and one on 9100."""

    @wraps(test)
    def run(self):
        if INSIDE in os.environ:
            _raise_loopback()
            self.clients = {"default": self.start_node(8001), "named": self.start_node(9100)}
            test(self)
            return
        if subprocess.run(("env", *NAMESPACES, "true"), capture_output=True).returncode:
            raise SkipTest("this system gives users no namespaces")
        command = ("env", f"{INSIDE}=1", *NAMESPACES, sys.executable, "-m", "unittest", self.id())
        result = subprocess.run(command, cwd=CHECKOUT, capture_output=True, text=True, timeout=600)
        self.assertEqual(result.returncode, 0, result.stderr)

    return run


class ClusterTests(SynchronousTestCase):
    def start_node(self, port):
        self.processes = self.enterContext(closing(Processes(nodes=1)))
        self.processes.ports, self.processes.peers = [port], f":{port}"
        self.processes.found()
        self.home = self.processes.directory
        return self.enterContext(Client(f":{port}", timeout_seconds=60))

    def work(self, source, line="app:handlers", *, dotenv="", before=(), code=0):
        """Return the clusters of each job that has run, and of its handler's client."""
        (self.home / "app.py").write_text(APPLICATION.format(source))
        (self.home / ".env").write_text(dotenv)
        (self.home / "once").touch()
        for name, kv in self.clients.items():
            kv.put("name", name)
            if not kv.queue("q").stats().waiting:
                kv.queue("q").put(name)
        command = ("env", "PYTHONDONTWRITEBYTECODE=1", *before, *KVCLI, "queue", "work")
        worker = self.processes.run((*command, *line.split(), "--until-empty"), "worker")
        self.assertEqual(worker.wait(), code, worker.output)
        self.output = worker.output
        return re.findall("<<(.*)>>", self.output)

    def assert_counts(self, *, imports, warnings):
        counts = self.output.count("importing\n"), self.output.count(USES_DEFAULT)
        self.assertEqual(counts, (imports, warnings), self.output)

    @with_two_clusters
    def test_the_settings_name_the_cluster(self):
        for source in (*DEMANDING, LOAD_DOTENV, FALLBACK):
            for pool, before, imports in (("thread", (), 1), ("process", AS_PID_1, 2)):
                line = f"app:handlers --pool={pool}"
                ran = self.work(source, line, dotenv="KVTWIST_PEERS=:9100", before=before)
                self.assertEqual(ran, ["named named"], source)
                self.assert_counts(imports=imports, warnings=0)

    @with_two_clusters
    def test_an_empty_variable_names_no_cluster(self):
        self.assertEqual(self.work(FALLBACK, before=["KVTWIST_PEERS="]), ["named named"])
        self.assertIn("that a handler creates get the default", self.output)

    @with_two_clusters
    def test_the_worker_says_when_it_uses_the_default(self):
        self.assertEqual(
            self.work(FALLBACK, "app:handle q", dotenv="KVTWIST_PEERS=:9100"), ["default named"]
        )
        self.assertIn("does not load .env itself", self.output)
        self.assert_counts(imports=1, warnings=1)
        for options, warnings in (("", 1), ("--peers=:8001", 0)):
            ran = self.work("peers = None", f"app:handlers --pool=process {options}")
            self.assertEqual(ran, ["default default"])
            self.assert_counts(imports=2, warnings=warnings)

    @with_two_clusters
    def test_an_import_that_demands_the_variable_gets_a_second_start(self):
        for source in (*DEMANDING, "peers = os.getenv('KVTWIST_PEERS') or sys.exit(3)"):
            ran = self.work(source, dotenv="KVTWIST_SECRET=hunter2")
            self.assertEqual(ran, ["default default"], source)
            self.assert_counts(imports=2, warnings=1)
            self.assertNotRegex(self.output, "Traceback|hunter2|<frozen")

    @with_two_clusters
    def test_the_second_start_is_fresh_and_children_need_none(self):
        source = (
            "assert not hasattr(sys, 'seen'); sys.seen = os.environ.pop('ONCE'); os.chdir('/')\n"
            "peers = os.environ['KVTWIST_PEERS']"
        )
        for before in (["ONCE="], ["ONCE=", *AS_PID_1]):
            ran = self.work(source, "app:handle q --pool=process", before=before)
            self.assertEqual(ran, ["default default"])
            self.assert_counts(imports=3, warnings=1)

    @with_two_clusters
    def test_another_error_is_reported_once(self):
        for options, imports in (("", 2), ("--peers=:9100", 1)):
            self.work("1 / 0", f"app:handlers {options}", code=2)
            self.assert_counts(imports=imports, warnings=0)
            for text in ("Traceback", "ZeroDivisionError", "the import of 'app' has failed"):
                self.assertEqual(self.output.count(text), 1, self.output)
        self.work(FAIL_ONCE.format("RuntimeError") + "1 / 0", code=2)
        self.assertRegex(self.output, "ZeroDivisionError.*\n.*RuntimeError: not yet")

    @with_two_clusters
    def test_a_passing_failure_does_not_move_the_worker_to_the_default(self):
        fail = FAIL_ONCE.format("RuntimeError")
        for source, dotenv in (
            (fail + LOAD_DOTENV, "export KVTWIST_PEERS=:9100"),
            (PYDANTIC + fail, "kvtwist_peers=:9100"),
            ("peers = os.environ.setdefault('KVTWIST_PEERS', ':9100')" + fail, ""),
        ):
            self.assertEqual(self.work(source, dotenv=dotenv, code=2), [])
            self.assert_counts(imports=1, warnings=0)
        self.work(FALLBACK + fail)  # nothing shows the worker this setting
        self.assertRegex(self.output, "may hide the application's own setting.*not yet")
