"""A random test that fails in the suite fails alone too."""

import os
import random
import secrets
import subprocess
import sys
import uuid
from pathlib import Path
from unittest import TestResult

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
    def examples(self, seed):
        return subprocess.check_output(
            [sys.executable, "-c", PROGRAM],
            cwd=Path(__file__).resolve().parents[1],
            env={**os.environ, "TEST_SEED": seed},
        ).splitlines()

    def test_imports_change_nothing(self):
        self.assertEqual(*self.examples(""))

    def test_new_examples(self):
        """Another seed gives other examples, and the same ones each time."""
        first, again = self.examples("1")
        self.assertEqual(first, again)
        self.assertNotIn(first, self.examples("2"))

    def test_other_sources_of_chance(self):
        drawn = []

        class Drawing(SynchronousTestCase):
            def runTest(self):
                drawn.append((random.random(), secrets.randbits(64), uuid.uuid4()))

        for _ in range(2):
            Drawing().run(TestResult())
        self.assertEqual(*drawn)
