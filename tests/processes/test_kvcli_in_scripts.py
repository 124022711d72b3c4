"""``kvcli`` beside other programs: in pipes, and around a server."""

import os
import shlex
import signal

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.databases import until
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes
from tests.processes.test_shell import CTRL_C, Terminal

SERVER = """
trap 'echo reloads' HUP
trap 'echo drains; read x < drained; exit 7' TERM INT
echo runs
while :; do sleep 0.05; done
"""


class ScriptTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.kvcli = (*KVCLI, f"--peers={self.processes.peers}")
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=SECONDS_MAX))
        self.drained = self.processes.directory / "drained"
        os.mkfifo(self.drained)

    def test_a_watch_ends_with_its_reader(self):
        """No key changes."""
        script = f"set -o pipefail; {shlex.join(self.kvcli)} watch a | true"
        program = self.processes.run(("bash", "-c", script), "watch")
        self.assertEqual((program.wait(), program.output), (141, ""))

    def test_a_value_that_begins_with_a_dash(self):
        command = (*self.kvcli, "register", "web", "--", "-x", "--", *self.kvcli, "get", "web")
        self.processes.run(command, "server").wait_for("-x")

    def test_a_registration_ends_before_its_server(self):
        command = (*self.kvcli, "register", "web", ":80", "--ttl=1h", "--", "sh", "-c", SERVER)
        for number in (signal.SIGTERM, signal.SIGINT):
            program = self.processes.run(command, f"server-{number}")
            program.wait_for("runs")
            version = self.kv.get("web").version
            program.signal(signal.SIGHUP)
            program.wait_for("reloads")
            self.assertFalse(program.ends_within(0.5))
            self.assertEqual(self.kv.get("web").version, version)
            program.signal(number)
            program.wait_for("drains")
            until(lambda: self.kv.get("web") is None)
            self.kv.put("web", "of the next server")
            self.drained.write_text("\n")
            self.assertEqual(program.wait(), 7)
            self.assertTrue(self.kv.delete("web"))

    def test_ctrl_c_ends_a_registration(self):
        command = (*self.kvcli, "register", "web", ":80", "--ttl=1h", "--", "sh", "-c")
        terminal = Terminal((*command, f"cd; {SERVER}"), str(self.processes.directory))
        terminal.wait_for("runs")
        terminal.type(CTRL_C, "drains")
        until(lambda: self.kv.get("web") is None)
        self.drained.write_text("\n")
        self.assertEqual(terminal.close(), 7)
