"""A short program imports only what it uses. Each test is a program of its own."""

import subprocess
import sys

from tests.client.test_forms import NodeCase

START = """
import gc, sys, threading
peers = sys.argv[1]
def loaded(*prefixes):
    return sorted(name for name in sys.modules if name.startswith(prefixes))
def assert_little(*more):
    needless = loaded("kvtwist.core.raft.", "kvtwist.client.queues.source", "automat", *more)
    assert not needless, needless
"""


class ImportTests(NodeCase):
    def check(self, program):
        command = sys.executable, "-c", START + program, self.node.peers
        ended = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
        self.assertEqual((ended.stderr, ended.returncode), ("", 0))

    def test_clients_import_neither_raft_nor_queues(self):
        self.check("import kvtwist.aio, kvtwist.blocking; assert_little()")

    def test_an_import_leaves_the_programs_collector_alone(self):
        for form in ("blocking", "aio"):
            self.check(f"""
import weakref
class Cycle:
    pass
gc.set_threshold(0)
cycle = Cycle()
cycle.itself, alive, thresholds = cycle, weakref.ref(cycle), set()
del cycle
sys.addaudithook(lambda *_: thresholds.add(gc.get_threshold()[0]))
import kvtwist.{form}
gc.collect(0)
assert (alive(), thresholds) == (None, {{0}}), (alive(), thresholds)
""")

    def test_kvcli_imports_no_other_commands(self):
        self.check("""
from kvtwist.cli.main import main
sys.argv[1:] = f"--peers={peers}", "put", "key", "value"
try:
    main()
except SystemExit as end:
    assert not end.code
assert_little("kvtwist.cli.queues", "kvtwist.cli.cluster", "kvtwist.cli.shell")
""")

    def test_kvcli_status_imports_no_raft(self):
        self.check("""
from kvtwist.cli.main import main
sys.argv[1:] = f"--peers={peers}", "status"
try:
    main()
except SystemExit as end:
    assert not end.code
assert_little()
""")

    def test_the_io_thread_imports_nothing_of_ours(self):
        for call in ("queues()", "queue('q').put('job')", "delete_prefix('k')"):
            self.check(f"""
from kvtwist.blocking import Client
class Spy:
    def find_spec(self, name, *_):
        if threading.get_ident() != threading.main_thread().ident:
            elsewhere.append(name)
elsewhere = []
sys.meta_path.insert(0, Spy())
with Client(peers) as kv:
    kv.put("key", "")
    kv.{call}
assert not [name for name in elsewhere if name.startswith("kvtwist")], elsewhere
""")

    def test_all_names_are_there(self):
        self.check("""
import pickle
from kvtwist import aio, blocking, client
for package in (aio, blocking, client):
    assert {*package.__all__} <= {*dir(package)} and not hasattr(package, "Queu")
assert_little()
for package in (aio, blocking, client):
    exec(f"from {package.__name__} import *", names := {})
    assert names["Queue"] is package.Queue is pickle.loads(pickle.dumps(package.Queue))
    assert names["JobInfo"] is client.JobInfo
assert len({aio.Job, blocking.Job, client.Job}) == 3
""")
