"""Large values between real nodes do not delay other requests much."""

from __future__ import annotations

import json
import sys
from collections import Counter

from twisted.logger import Logger
from twisted.trial.unittest import SynchronousTestCase

from tests.processes.forwarding import DONE_MIN
from tests.processes.nodes import Processes

SECONDS = 4.0

_log = Logger(namespace="kvtwist.tests")


class ForwardingTests(SynchronousTestCase):
    """One node forwards values of 16 MiB to the other."""

    def test_others_are_served(self) -> None:
        """During large values, the nodes stay connected, and small requests succeed. The log has
        the longest time of a small request, which depends on the machine."""
        processes = Processes(nodes=2)
        self.addCleanup(processes.close)
        processes.found()
        ports = map(str, processes.ports)
        program = (sys.executable, "-m", "tests.processes.forwarding", str(SECONDS), *ports)
        load = processes.run(program, "load")
        said = json.loads(load.wait_for('"done"'))
        self.assertEqual(load.wait(), 0)
        _log.info("{said}", said=said)
        self.assertEqual(said["failed"], [])
        self.assertEqual(DONE_MIN - Counter(said["done"]), {})
        for node in processes.nodes.values():
            self.assertNotIn("dropped", node.output)
        problem = [(node, link) for node, links in said["unreachable"].items() for link in links]
        self.assertEqual(problem, [])
