"""Real programs of unsupported releases meet today's, and their users read what to upgrade."""

import subprocess

from twisted.trial.unittest import SynchronousTestCase

from tests import releases
from tests.processes.nodes import SECONDS_MAX, TWISTD, Processes, environment


class TooOldTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(2)
        self.addCleanup(self.processes.close)

    def test_a_client(self):
        self.processes.found()
        old = releases.command(releases.RELEASES["0.10.0"], "kvcli")
        done = subprocess.run(
            (*old, f"--peers={self.processes.peers}", "get", "key"),
            env=environment(),
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
        )
        self.assertRegex(done.stderr, "this client runs kvtwist 0.10.0, .*: upgrade the client's")

    def test_a_node(self):
        processes = self.processes
        twistd = releases.command(releases.RELEASES["0.7.0"], "twistd")
        old = processes.run((*twistd, *processes.command(2)[len(TWISTD) :]), "node-2")
        said = f"node-2 at 127.0.0.1:{processes.ports[1]} runs kvtwist 0.7.0 or older"
        for node in (processes.start(1), old):
            node.wait_for(said)
        done = processes.kvcli("get", "key", peers=f":{processes.ports[1]}")
        self.assertRegex(done.stderr.decode(), f"{said}, .*: upgrade the nodes")
