"""Short campaigns: real nodes with real faults. `tests.chaos` runs long ones."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import CHECKOUT, Processes

SECONDS_MAX = 150.0
ANSWERS_MIN = 300

EARLY = """
import os, signal, sys, threading, time
sys.path.append(sys.argv[2])
from twisted.internet import reactor
from twisted.internet.defer import Deferred
from tests.chaos.__main__ import _interrupted
from tests.chaos.campaign import run_to_end

async def work():
    await Deferred()

for number in (signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, _interrupted)
# Another thread, which may receive the signal instead of the main thread.
threading.Thread(target=time.sleep, args=(10,), daemon=True).start()
reactor.addSystemEventTrigger("before", "startup", os.kill, os.getpid(), int(sys.argv[1]))
try:
    run_to_end(reactor, work)
except KeyboardInterrupt:
    print("interrupted")
"""


class ChaosCase(SynchronousTestCase):
    """Three nodes and four clients."""

    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory(prefix="kvtwist-test-")
        self.addCleanup(directory.cleanup)
        self.directory = Path(directory.name)

    def run_campaign(self, *arguments: str) -> tuple[int, dict[str, Any]]:
        """Return a campaign's exit code and report."""
        report = self.directory / "report.json"
        size = ("--nodes=3", "--clients=4", "--partitions=8", "--per-second=200", "--no-netns")
        minimum = f"--answers-min={ANSWERS_MIN}"
        command = (sys.executable, "-m", "tests.chaos", *size, minimum, f"--json={report}")
        try:
            done = subprocess.run(
                (*command, *arguments),
                cwd=CHECKOUT,
                capture_output=True,
                timeout=SECONDS_MAX,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            self.fail(f"it did not end: {error.output!r}")
        self.said = (done.stdout + done.stderr).decode(errors="replace")
        self.assertTrue(report.exists(), self.said)
        said: dict[str, Any] = json.loads(report.read_text())
        return done.returncode, said

    def assert_passed(self, status: int, report: dict[str, Any]) -> None:
        """X1: check that the campaign passed, and that enough happened in it."""
        if (status, report["verdict"]) != (0, "PASSED"):
            # The reasons come first, because CI shows only the first lines.
            reasons = (*report["wrong"], *report["problems"], *report["too_little"])
            lines = [" ".join(each.split())[:500] for each in reasons]
            self.fail("\n".join((f"{report['verdict']}, exit code {status}", *lines, self.said)))
        self.assertGreaterEqual(report["outcomes"]["answered"], ANSWERS_MIN)
        self.assertIn(f"{sum(report['operations'].values()):,} operations", report["judged"])


class ChaosTests(ChaosCase):
    def assert_passed(self, status: int, report: dict[str, Any]) -> None:
        super().assert_passed(status, report)
        self.assertRegex(report["remains"], r"^[1-9]\d* replicas, [1-9][\d,]* committed entries")

    def test_short(self) -> None:
        """Promises 1 and 2: leaders are killed, nodes are frozen, and all are killed together. No
        acknowledged write is lost, and no read is stale, while the layout is switched."""
        faults = ("KILL_LEADER", "FREEZE_LEADER", "KILL_ALL")
        status, report = self.run_campaign(
            "--switches", "--seconds=20", "--seed=3", "--faults", *faults
        )
        self.assert_passed(status, report)
        self.assertGreater(report["switches"]["done"], 0)
        self.assertEqual(
            {*report["faults"]},
            {"kill -9 of a leader", "SIGSTOP of a leader", "kill -9 of all nodes"},
        )

    def test_nodes_that_keep_nothing(self) -> None:
        """X2: a campaign with nodes in memory fails, because a killed node loses its data."""
        status, report = self.run_campaign(
            "--memory",
            "--seconds=4",
            "--seed=1",
            "--faults",
            "KILL",
            f"--evidence={self.directory}",
        )
        self.assertEqual((status, report["verdict"]), (1, "FAILED"), self.said)
        self.assertIn("not linearizable", report["wrong"][0])
        self.assertEqual(report["problems"], [])

    def test_all_at_once(self) -> None:
        """Promise 1: all nodes are killed together, and every acknowledged write is there. The
        load is too slow to have enough answers in time, so the run goes on."""
        slow = ("--seconds=8", "--per-second=100", "--answers-min=1000")
        status, report = self.run_campaign(*slow, "--seed=1", "--faults", "KILL_ALL")
        self.assert_passed(status, report)
        self.assertEqual(report["faults"], {"kill -9 of all nodes": 1})

    def test_rolling_restart(self) -> None:
        """T11: the nodes are restarted one after the other. Clients retry, and see no error."""
        status, report = self.run_campaign(
            "--seconds=10", "--seed=1", "--faults", "RESTART_ROLLING"
        )
        self.assert_passed(status, report)
        self.assertEqual(report["faults"], {"rolling restart": 1})
        self.assertEqual(report["errors"], {}, self.said)

    def test_join_and_leave(self) -> None:
        """A node joins, and another one leaves, while nodes are killed."""
        changes = ("--nodes=4", "--changes=join")
        status, report = self.run_campaign(*changes, "--seconds=15", "--seed=1", "--faults", "KILL")
        self.assert_passed(status, report)
        self.assertEqual({*report["changes"]}, {"move", "join", "leave"})

    def test_transactions(self) -> None:
        """Transactions stay whole, also in backups, while leaders are killed and replicas move."""
        load = ("--transactions", "--nodes=4", "--per-second=120", "--seconds=10")
        status, report = self.run_campaign(*load, "--seed=1", "--faults", "KILL_LEADER")
        self.assert_passed(status, report)
        self.assertIn("backup: checked", report["transactions"])

    def test_interrupted(self) -> None:
        """An interrupted campaign leaves no nodes and no data, even if it is killed."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGKILL):
            processes = Processes(nodes=0)
            self.addCleanup(processes.close)
            command = (sys.executable, "-m", "tests.chaos", "--no-netns", "--nodes=3", "--seed=1")
            campaign = processes.run(("env", "-C", str(CHECKOUT), *command), "campaign")
            where = Path(campaign.wait_for("data in ").split()[-1])
            campaign.wait_for("faults in")
            pids = [int(path.read_text()) for path in where.glob("*.kvtwist/lock")]
            self.assertEqual(len(pids), 3)
            campaign.signal(number)
            campaign.wait()
            self.assertEqual([pid for pid in pids if self.lives(pid)], [], number)
            if number == signal.SIGKILL:
                shutil.rmtree(where)
            self.assertFalse(where.exists(), number)
            processes.close()

    def test_interrupted_while_the_reactor_starts(self) -> None:
        """A signal while the reactor starts also ends the campaign."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            processes = Processes(nodes=0)
            self.addCleanup(processes.close)
            command = (sys.executable, "-c", EARLY, str(number.value), str(CHECKOUT))
            program = processes.run(command, "early")
            program.wait()
            self.assertEqual(program.output, "interrupted\n", number)

    def lives(self, pid: int) -> bool:
        """Return whether a process still runs after a while."""
        for _ in range(100):
            try:
                state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
            except FileNotFoundError, ProcessLookupError:
                return False
            if state in "ZX":
                return False
            time.sleep(0.02)
        return True
