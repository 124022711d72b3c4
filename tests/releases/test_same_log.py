"""During an upgrade, replicas of the last release and of this one apply the same log."""

import subprocess
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.releases import of_last, of_today
from tests.seeds import seeds

PROGRAM = Path(__file__).with_name("random_log.py")
ANSWERS = "Changed Unchanged Counted Found Mismatch NotNumeric SumOutOfRange FoundTooMuch Locked"


def lines_of(python):
    command = *python, PROGRAM, *map(str, seeds(20))
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\n")


class SameLogTests(SynchronousTestCase):
    def test_random_logs_give_the_same_bytes_answers_states_and_changes(self):
        expected = lines_of(of_last("python"))
        for name in ANSWERS.split():
            self.assertTrue(any(f"{name}(" in line for line in expected), name)
        for line, found in zip(expected, lines_of(of_today("python")), strict=True):
            self.assertEqual(found, line)
