"""The tests of ``examples/service`` pass, with real nodes and workers."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import CHECKOUT


class ServiceTests(SynchronousTestCase):
    def test_service(self):
        done = subprocess.run(
            [sys.executable, "-m", "pytest", "-p", "no:cacheprovider"],
            cwd=CHECKOUT / "examples" / "service",
            capture_output=True,
            text=True,
            timeout=300,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
