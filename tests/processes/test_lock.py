"""``kvcli lock`` with real nodes, signals and a terminal."""

from __future__ import annotations

import os
import pty
import select
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.workers import job_guard
from tests.processes.databases import until
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes, Program, environment

PASSING_ON = """
import time
from kvtwist.cli.signals import pass_on
pass_on(lambda number: print("passes on", int(number), flush=True))
print("runs", flush=True)
while True:
    time.sleep(1)
"""

STUBBORN = """
import fcntl, os, signal, sys, time
held = open("held", "w")
fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
if not os.fork():
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, signal.SIG_IGN)
    if os.fork():
        time.sleep(40)
    elif not os.fork():
        os.setsid()
        print("runs", flush=True)
        time.sleep(40)
else:
    time.sleep(40)
"""
"""A job with a child and an orphan in another session, which ignore signals. The file ``held`` is
locked until the last of them has ended."""
NEXT = """
import fcntl
fcntl.flock(open("held", "w"), fcntl.LOCK_EX | fcntl.LOCK_NB)
print("alone")
"""


class LockCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()

    def lock(self, *command: str, ttl: str = "10s") -> tuple[str, ...]:
        peers = f"--peers={self.processes.peers}"
        return (*KVCLI, peers, "lock", "job", f"--ttl={ttl}", "--", *command)


class LockTests(LockCase):
    def test_one_at_a_time(self) -> None:
        """The second command begins when the first one has ended."""
        first = self.processes.run(self.lock("sh", "-c", "echo runs; read x < end"), "first")
        os.mkfifo(self.processes.directory / "end")
        first.wait_for("runs")
        second = self.processes.run(self.lock("echo", "runs"), "second")
        self.assertFalse(second.ends_within(1.5))
        self.assertEqual(second.output, "")
        (self.processes.directory / "end").write_text("\n")
        self.assertEqual((first.wait(), second.wait(), second.output), (0, 0, "runs\n"))

    def test_signals(self) -> None:
        """The command gets the signals of ``kvcli``, which ends in the same way."""
        for number in (signal.SIGINT, signal.SIGTERM):
            program = self.processes.run(self.lock("sh", "-c", "echo runs; exec sleep 60"), "one")
            program.wait_for("runs")
            program.signal(number)
            self.assertEqual(program.wait(), -number)
        self.assertEqual(self.processes.kvcli("get", "job").returncode, 1)

    def test_background_processes(self) -> None:
        """The lock is held for a background process, but not for a daemon, which lives on."""
        daemon = "import os; os.setsid(); print(open('end').read(), flush=True)"
        os.mkfifo(self.processes.directory / "end")
        script = f'(sleep 0.5; echo late) & {sys.executable} -c "{daemon}" & exit 7'
        program = self.processes.run(self.lock("sh", "-c", script), "one")
        self.assertEqual((program.wait(), program.output), (7, "late\n"))
        os.close(os.open(self.processes.directory / "end", os.O_WRONLY | os.O_NONBLOCK))


class OtherSystemTests(SynchronousTestCase):
    def test_without_proc(self) -> None:
        """``ps`` shows the same parents as ``/proc``."""
        self.assertEqual(job_guard._parents_from_ps()[os.getpid()], os.getppid())

    def test_without_unix_signals(self) -> None:
        """``kvcli`` starts where the calls for jobs are missing."""
        missing = "import os, signal; del signal.pthread_sigmask, signal.SIGHUP, os.setsid; "
        command = (*KVCLI[:-1], missing + KVCLI[-1], "lock", "--help")
        done = subprocess.run(command, capture_output=True, env=environment(), check=False)
        self.assertEqual((done.returncode, done.stderr), (0, b""))


class WholeJobTests(LockCase):
    """Whatever happens to ``kvcli``, no process of its job is left when the next one begins."""

    def after(self, accident: Callable[[Program], object]) -> Program:
        first = self.processes.run(self.lock(sys.executable, "-c", STUBBORN, ttl="2s"), "first")
        first.wait_for("runs")
        second = self.processes.run(self.lock(sys.executable, "-c", NEXT), "second")
        accident(first)
        self.assertEqual((second.wait(), second.output), (0, "alone\n"))
        return first

    def test_signals(self) -> None:
        """SIGTERM is passed on, like SIGHUP. SIGKILL ends only ``kvcli``, like SIGQUIT."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            first = self.after(partial(Program.signal, number=number))
            self.assertEqual(first.wait(), -number)

    def test_the_group_is_killed(self) -> None:
        """The guard is not in the process group."""
        self.after(lambda first: os.killpg(first.pid, signal.SIGKILL))

    def test_frozen(self) -> None:
        """The job does not outlive the lease of a frozen ``kvcli``, which reports the loss."""
        first = self.after(lambda first: first.signal(signal.SIGSTOP))
        first.signal(signal.SIGCONT)
        self.assertEqual(first.wait(), 5)

    def test_no_node_answers(self) -> None:
        """The job is killed when the lease cannot be renewed."""

        def outage(first: Program) -> None:
            self.processes.nodes[1].signal(signal.SIGSTOP)
            self.assertEqual(first.wait(), 5)
            self.processes.nodes[1].signal(signal.SIGCONT)

        self.after(outage)

    def test_the_guard_is_killed(self) -> None:
        """Then ``kvcli`` ends the job itself."""

        def kill_guard(first: Program) -> None:
            parents = job_guard._parents_from_proc()
            (guard,) = (pid for pid in parents if parents[pid] == first.pid)
            os.kill(guard, signal.SIGKILL)

        self.assertEqual(self.after(kill_guard).wait(), 128 + signal.SIGKILL)


class ShellTests(LockCase):
    """Jobs of an interactive shell on a terminal."""

    def setUp(self) -> None:
        super().setUp()
        pid, self.terminal = pty.fork()
        if not pid:
            os.chdir(self.processes.directory)
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            variables = {**environment(), "PS1": "ready> ", "TERM": "dumb", "HISTFILE": ""}
            os.execvpe("bash", ("bash", "--norc", "--noediting", "-i"), variables)
        self.addCleanup(os.waitpid, pid, 0)
        self.addCleanup(os.close, self.terminal)
        self.output = b""
        self.type("stty -echo\n", "ready> ")
        self.type("", "ready> ")

    def type(self, keys: str, expected: str) -> None:
        os.write(self.terminal, keys.encode())
        while expected.encode() not in self.output:
            self.assertTrue(select.select([self.terminal], [], [], SECONDS_MAX)[0], self.output)
            self.output += os.read(self.terminal, 1000)
        self.output = self.output.partition(expected.encode())[2]

    def test_job_control(self) -> None:
        """A job in a pipeline reads the terminal, survives Ctrl-Z, and ends at Ctrl-C."""
        script = 'echo $$ > pid; echo runs; while read x; do echo "got $x"; done'
        reader = self.lock("sh", "-c", script)
        self.type(f"{shlex.join(reader)} | cat\n", "runs")
        self.type("one\n", "got one")
        self.type("\x1a", "Stopped")
        # The shell waits only for its own children. Until the job stops, it would read the keys.
        ps = ("ps", "-o", "state=", "-p", str(int((self.processes.directory / "pid").read_text())))
        until(lambda: subprocess.check_output(ps).startswith(b"T"))
        self.type("fg\n", "| cat")
        self.type("", "| cat")
        self.type("two\n", "got two")
        self.type("\x03", "ready> ")
        self.type('echo "status ${PIPESTATUS[0]}"\n', "status 130")
        self.assertEqual(self.processes.kvcli("get", "job").returncode, 1)

    def test_suspended_for_too_long(self) -> None:
        """A job that stays suspended has ended before the next holder begins."""
        (self.processes.directory / "job.py").write_text(STUBBORN)
        self.type(f"{shlex.join(self.lock(sys.executable, 'job.py', ttl='2s'))}\n", "runs")
        self.type("\x1a", "Stopped")
        second = self.processes.run(self.lock(sys.executable, "-c", NEXT), "second")
        self.assertEqual((second.wait(), second.output), (0, "alone\n"))
        self.type('fg; echo "status $?"\n', "status 5")


class TerminalTests(SynchronousTestCase):
    def test_ctrl_c(self) -> None:
        """A terminal sends Ctrl-C to all its programs. So ``kvcli`` does not pass it on."""
        pid, terminal = pty.fork()
        if not pid:
            os.execve(sys.executable, (sys.executable, "-P", "-c", PASSING_ON), environment())
        self.addCleanup(os.close, terminal)
        self.addCleanup(os.waitpid, pid, 0)
        self.addCleanup(os.kill, pid, signal.SIGKILL)
        output = b""
        while b"passes on 15" not in output:
            self.assertTrue(select.select([terminal], [], [], SECONDS_MAX)[0], output)
            output += os.read(terminal, 1000)
            if output.endswith(b"runs\r\n"):
                os.write(terminal, b"\x03")
            elif output.endswith(b"^C"):
                os.kill(pid, signal.SIGTERM)
        self.assertNotIn(b"passes on 2", output)
