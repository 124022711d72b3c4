"""Importing and using a client leaves the rest of the process as it was."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import SECONDS_MAX, Processes, environment

PRELUDE = """
import asyncio, copy, copyreg, gc, locale, logging, os, pickle, signal, socket, sys, threading
import types, typing, warnings
from collections import Counter

def state():
    return {
        "reducers": dict(copyreg.dispatch_table),
        "pickle": (dict(vars(pickle)), dict(pickle._Pickler.dispatch)),
        "copy": (dict(vars(copy)), dict(copy._deepcopy_dispatch)),
        "signals": [signal.getsignal(each) for each in signal.Signals],
        "hooks": (sys.excepthook, sys.unraisablehook, threading.excepthook),
        "streams": (sys.stdin, sys.stdout, sys.stderr),
        "limits": (sys.getrecursionlimit(), sys.getswitchinterval(), socket.getdefaulttimeout()),
        "collector": (gc.isenabled(), gc.get_threshold()),
        "logging": (logging.root.level, [*logging.root.handlers], logging.getLoggerClass()),
        "surroundings": (dict(os.environ), [*sys.path], locale.setlocale(locale.LC_ALL)),
        "reactor": "twisted.internet.reactor" in sys.modules,
    }
"""
USE = """
import kvtwist.aio, kvtwist.blocking

async def use():
    async with kvtwist.aio.Client(sys.argv[1]) as kv:
        await kv.queue("q").put("")

asyncio.run(use())
with kvtwist.blocking.Client(sys.argv[1]) as kv, kv.lock("l"):
    kv.queue("q").work(lambda job: None, until_empty=True)
assert copy.copy(Counter.fromkeys) == pickle.loads(pickle.dumps(Counter.fromkeys))
"""
TWISTED_PICKLE = (
    b"ctwisted.persisted.styles\nunpickleMethod\n"
    b"(Vtotal\nccollections\nCounter\n(Vab\ntRccollections\nCounter\ntR."
)
"""``Counter("ab").total``, as a process with kvtwist 0.6.0 has pickled it."""


class GlobalStateTests(SynchronousTestCase):
    def assert_unchanged(self, program, *arguments, preparation=""):
        check = "print(*[name for name, now in state().items() if now != before[name]])"
        source = "\n".join((PRELUDE, preparation, "before = state()", program, check))
        done = subprocess.run(
            (sys.executable, "-P", "-c", source, *arguments),
            env=environment(),
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        self.assertEqual((done.returncode, done.stdout), (0, "\n"), done.stderr)

    def test_each_import_as_the_first(self):
        for name in ("aio", "blocking", "client", "typed", "service", "testing", "django.cache"):
            self.assert_unchanged(f"import kvtwist.{name}")

    def test_use(self):
        processes = Processes(nodes=1)
        self.addCleanup(processes.close)
        processes.found()
        self.assert_unchanged(USE, processes.peers)

    def test_the_reducers_of_the_program_stay(self):
        for own in ("copyreg.pickle(types.MethodType, print)", "import twisted.persisted.styles"):
            self.assert_unchanged("import kvtwist.blocking", preparation=own)

    def test_earlier_pickles_load(self):
        self.assert_unchanged(f"import kvtwist.aio; assert pickle.loads({TWISTED_PICKLE})() == 2")
