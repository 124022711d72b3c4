"""The garbage collector runs again after the imports."""

import gc
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.runtime.startup import importing

PROGRAM = """
import gc
from kvtwist.cli.run import run
from kvtwist.runtime.startup import importing

async def work(reactor):
    print(gc.get_threshold() == usual, gc.get_freeze_count() > frozen)
    return 0

usual, frozen = gc.get_threshold(), gc.get_freeze_count()
with importing():
    run(work)
"""


class StartupTests(SynchronousTestCase):
    def test_an_import_leaves_the_collector_as_it_was(self):
        usual, frozen = gc.get_threshold(), gc.get_freeze_count()
        with importing():
            self.assertGreater(gc.get_threshold(), usual)
        self.assertEqual(gc.get_threshold(), usual)
        self.assertLessEqual(gc.get_freeze_count(), frozen)

    def test_a_command_collects_while_it_works(self):
        said = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True, timeout=300)
        self.assertEqual(said, "True True\n")
