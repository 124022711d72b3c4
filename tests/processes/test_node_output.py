"""``--help`` and ``--version`` with an output that takes nothing."""

import os
import subprocess
import sys

from twisted.trial.unittest import SkipTest, SynchronousTestCase


class UnusableOutputTests(SynchronousTestCase):
    def assert_ends(self, status, error, redirection="", stdout=None, program="-m kvtwist"):
        for option in ("--help", "--version"):
            script = f'unset PYTHONUNBUFFERED; exec "$0" {program} {option} {redirection}'
            ended = subprocess.run(
                ["sh", "-c", script, sys.executable],
                stdout=stdout,
                stderr=subprocess.PIPE,
                text=True,
                timeout=60,
                check=False,
            )
            self.assertEqual((ended.returncode, ended.stderr), (status, error), option)

    def test_a_closed_pipe(self):
        reading, writing = os.pipe()
        os.close(reading)
        self.addCleanup(os.close, writing)
        self.assert_ends(0, "", stdout=writing)

    def test_a_closed_output(self):
        self.assert_ends(0, "", ">&-")

    def test_a_full_output(self):
        if not os.path.exists("/dev/full"):
            raise SkipTest("needs /dev/full")
        error = "kvnode: cannot write the output: No space left on device\n"
        self.assert_ends(1, error, ">/dev/full")
        error = "kvcli: cannot write the output: No space left on device\n"
        self.assert_ends(74, error, ">/dev/full", program='"${0%/*}/kvcli"')
