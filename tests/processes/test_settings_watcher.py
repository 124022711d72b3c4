"""The settings watcher of docs/guides/watches.md, as it is printed."""

from __future__ import annotations

import re
import signal
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import CHECKOUT, Processes

REPORTING = """
import time
while True:
    print("has", sorted(key.decode() for key in [*settings]), flush=True)
    time.sleep(0.1)
"""


class SettingsWatcherTests(SynchronousTestCase):
    def test_a_rolling_restart(self) -> None:
        """A key is deleted while the watcher is away, and a rolling restart makes all nodes forget
        that change. The watcher drops the key, and follows the next rolling restart live."""
        processes = Processes(nodes=3)
        self.addCleanup(processes.close)
        processes.found()
        kv = Client(processes.peers, timeout_seconds=20)
        self.addCleanup(kv.close)
        kv.put("config/old", "1")
        blocks = re.findall(
            r"```python\n(.*?)```", (CHECKOUT / "docs/guides/watches.md").read_text(), re.S
        )
        (recipe,) = (each for each in blocks if 'kv.mirror("config/"' in each)
        program = recipe.replace("Client()", f"Client({processes.peers!r})") + REPORTING
        watcher = processes.run((sys.executable, "-c", program), "watcher")
        watcher.wait_for(re.escape("has ['config/old', 'config/theme']"))

        def restart(number: int) -> None:
            processes.nodes[number].signal(signal.SIGTERM)
            processes.nodes[number].wait()
            processes.start(number).wait_for("listens on")

        watcher.signal(signal.SIGSTOP)
        kv.put("config/old", "2")  # answers the request that the watcher has left at the leader
        kv.delete("config/old")
        for number in (1, 2, 3):
            restart(number)
            kv.put("config/new", "1")
        watcher.signal(signal.SIGCONT)
        watcher.wait_for(re.escape("has ['config/new', 'config/theme']"))

        for number in (1, 2, 3):
            restart(number)
            kv.put(f"config/{number}", "1")
            kv.delete(f"config/{number - 1}")
        watcher.wait_for(re.escape("has ['config/3', 'config/new', 'config/theme']"))
