"""A property test that fails in the suite fails alone too."""

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

PROGRAM = """
import tests.properties
from hypothesis import given, strategies

@given(strategies.text(), strategies.integers())
def show(text, number):
    print(ascii((text, number)), end="")

show()
print()
import kvtwist.core.raft
show()
"""


class SeedTests(SynchronousTestCase):
    def examples(self, new):
        return subprocess.check_output(
            [sys.executable, "-c", PROGRAM],
            cwd=Path(__file__).resolve().parents[1],
            env={**os.environ, "NEW_EXAMPLES": new},
        ).splitlines()

    def test_imports_change_nothing(self):
        self.assertEqual(*self.examples(new=""))

    def test_new_examples(self):
        self.assertNotEqual(self.examples(new="1"), self.examples(new="1"))
