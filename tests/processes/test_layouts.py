"""Real clients, of today and of the last release, notice no switch of the layout."""

from __future__ import annotations

import json
import subprocess

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking import Client
from tests.interop.servers import eventually
from tests.processes.nodes import CHECKOUT, SECONDS_MAX, Processes
from tests.releases import of_last, of_today

PROGRAM = str(CHECKOUT / "tests/releases/steady_program.py")
SHARED = b"partitions share one Raft log"
CLIENTS = {"last": of_last, "today": of_today}
ROUNDS = 5
"""Of each program, in each layout."""


class ClientTests(SynchronousTestCase):
    def setUp(self):
        self.processes = processes = Processes()
        self.addCleanup(processes.close)
        processes.found()
        for node in processes.nodes.values():
            node.wait_for("cluster version is")
        self.kv = self.enterContext(Client(processes.peers))

    def number(self, key):
        record = self.kv.get(key)
        return int(record.value) if record else 0

    def switch(self, layout, programs):
        """Then wait until each program has gone on."""
        asked = self.processes.kvcli("cluster", "set", "groups", layout)
        self.assertEqual(asked.returncode, 0, asked.stderr)
        eventually(
            f"the layout {layout}",
            lambda: (SHARED in self.processes.kvcli("status").stdout) == (layout == "one"),
        )
        goals = {name: self.number(f"{name}/count-0") + ROUNDS for name in programs}

        def have_gone_on():
            for name, program in programs.items():
                self.assertIsNone(program.status, f"{name}: {program.output}")
            return all(self.number(f"{name}/count-0") >= goal for name, goal in goals.items())

        eventually("the counters", have_gone_on)

    def assert_backs_up(self, version, keys):
        kvcli = CLIENTS[version]("kvcli")
        done = subprocess.run(
            (*kvcli, f"--peers={self.processes.peers}", "backup", version),
            cwd=self.processes.directory,
            capture_output=True,
            timeout=SECONDS_MAX,
        )
        self.assertEqual(done.returncode, 0, done.stderr)
        restored = self.processes.kvcli("restore", version, f"--id=from-{version}")
        self.assertEqual(restored.returncode, 0, restored.stderr)
        checked = self.processes.kvcli("--json", "check", f"from-{version}.kvtwist")
        report = json.loads(checked.stdout)
        self.assertEqual((report["sound"], report["checked"]["records"]), (True, keys), version)

    def test_switches(self):
        """No call fails, no increment is lost or doubled, no watch misses a key, and no lock is
        lost. Then each ``kvcli`` backs up the shared group."""
        programs = {
            version: self.processes.run(
                (*command("python"), PROGRAM, self.processes.peers, version),
                f"program-{version}",
            )
            for version, command in CLIENTS.items()
        }
        for program in programs.values():
            program.wait_for("(?m:^steady$)")
        for layout in ("one", "each", "one"):
            self.switch(layout, programs)
        (self.processes.directory / "enough").touch()
        for version, program in programs.items():
            self.assertEqual(program.wait(), 0, f"{version}: {program.output}")
        keys = len([*self.kv.scan()])
        for version in CLIENTS:
            self.assert_backs_up(version, keys)
