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
ADVICE = "set KVTWIST_PEERS, or pass --peers"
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
        for name, kv in self.clients.items():
            kv.put("name", name)
            if not kv.queue("q").stats().waiting:
                kv.queue("q").put(name)
        command = ("env", "PYTHONDONTWRITEBYTECODE=1", *before, *KVCLI, "queue", "work")
        worker = self.processes.run((*command, *line.split(), "--until-empty"), "worker")
        self.assertEqual(worker.wait(), code, worker.output)
        self.output = worker.output
        return re.findall("<<(.*)>>", self.output)

    @with_two_clusters
    def test_the_settings_name_the_cluster(self):
        for source in (*DEMANDING, LOAD_DOTENV, FALLBACK):
            for pool, before, imports in (("thread", (), 1), ("process", AS_PID_1, 2)):
                line = f"app:handlers --pool={pool}"
                ran = self.work(source, line, dotenv="KVTWIST_PEERS=:9100", before=before)
                self.assertEqual(ran, ["named named"], source)
                self.assertEqual(self.output.count("importing\n"), imports, self.output)

    @with_two_clusters
    def test_an_empty_variable_names_no_cluster(self):
        self.assertEqual(self.work(FALLBACK, before=["KVTWIST_PEERS="]), ["named named"])

    @with_two_clusters
    def test_without_addresses_the_worker_exits_and_takes_no_job(self):
        for source, line in (
            (FALLBACK, "app:handle q"),
            ("peers = None", "app:handlers"),
            ("peers = os.getenv('KVTWIST_PEERS') or sys.exit(3)", "app:handlers"),
            *((each, "app:handlers") for each in DEMANDING),
        ):
            self.assertEqual(self.work(source, line, code=2), [], source)
            counts = self.output.count("importing\n"), self.output.count(ADVICE)
            self.assertEqual(counts, (1, 1), self.output)

    @with_two_clusters
    def test_another_error_is_reported_once(self):
        self.work("1 / 0", "app:handlers --peers=:9100", code=2)
        for text in ("Traceback", "ZeroDivisionError", "the import of 'app' has failed"):
            self.assertEqual(self.output.count(text), 1, self.output)
        self.assertNotIn(ADVICE, self.output)
