"""What tests may assume of a `Program`."""

from __future__ import annotations

import signal
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import Processes

THREADS = """
import threading
for _ in range(50):
    threading.Thread(target=threading.Event().wait).start()
print("ready")
"""


class FreezeTests(SynchronousTestCase):
    skip = None if sys.platform == "linux" else "it needs /proc"

    def setUp(self):
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        self.program = processes.run((sys.executable, "-c", THREADS), "threads")
        self.program.wait_for("ready")

    def test_all_threads_have_stopped(self):
        threads = [*Path(f"/proc/{self.program.pid}/task").glob("*/stat")]
        for _ in range(20):
            for _ in ("running", "frozen already"):
                self.program.signal(signal.SIGSTOP)
                states = {each.read_text().rpartition(") ")[2][0] for each in threads}
                self.assertEqual(states, {"T"})
            self.program.signal(signal.SIGCONT)

    def test_the_exit_code_stays(self):
        self.program.signal(signal.SIGKILL)
        for _ in ("ending", "ended"):
            self.program.signal(signal.SIGSTOP)
            self.assertEqual(self.program.wait(), -signal.SIGKILL)


FAMILY = """
import os, time
for _ in range(2):
    if not os.fork():
        os.setsid()  # as those of PostgreSQL do
os.write(1, b"%d " % os.getpid())
time.sleep(20)
"""


class CloseTests(SynchronousTestCase):
    skip = FreezeTests.skip

    def test_no_descendant_is_left_to_write_into_the_directory(self):
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        pids = processes.run((sys.executable, "-c", FAMILY), "family").wait_for(r"(\d+ ){4}")
        processes.close()
        self.assertEqual([pid for pid in pids.split() if Path(f"/proc/{pid}/cwd").exists()], [])
