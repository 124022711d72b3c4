"""The question of ``import``, ``bench`` and ``local --fresh``, on real pseudo-terminals."""

import shlex
import shutil
import signal
import subprocess
import sys

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.blocking import Client
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes, environment
from tests.processes.test_shell import CTRL_C, CTRL_D, PROMPT, Terminal

COUNTDOWN = "Any key stops the countdown"
QUESTION = "? [y/N]: "
CTRL_Z, CTRL_BACKSLASH, BACKSPACE = "\x1a", "\x1c", "\x7f"
PROGRAM = f"""#!{sys.executable}
import os
from kvtwist.cli import countdown
countdown.SECONDS = int(os.environ.get("COUNTDOWN", 1))
{KVCLI[-1]}
"""
IMPORT = "kvcli import a.env"
PATIENT = f"COUNTDOWN=99 {IMPORT}"
"""Its countdown does not end before the test has pressed a key."""


class CountdownTests(SynchronousTestCase):
    def setUp(self):
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()
        self.home = self.processes.directory
        (self.home / "kvcli").write_text(PROGRAM)
        (self.home / "kvcli").chmod(0o700)
        (self.home / "a.env").write_text("a=new")
        self.kv = self.enterContext(Client(self.processes.peers, timeout_seconds=SECONDS_MAX))
        self.kv.put("a", "old")

    def start(self, *command):
        variables = f"PATH={self.home}:{environment()['PATH']} KVTWIST_PEERS={self.processes.peers}"
        script = f'cd; ulimit -c 0; export {variables}; exec "$@"'
        return Terminal(("sh", "-c", script, "sh", *command), str(self.home))

    def script(self, text):
        """Afterwards it prints the exit code, and whether the terminal's mode is as before."""
        check = '[ "$(stty -g)" = "$mode" ] && echo "restored $s." || echo "changed $s."'
        return self.start("bash", "-c", f"trap : INT QUIT; mode=$(stty -g); {text}\ns=$?; {check}")

    def finish(self, terminal, status=0, keys=""):
        """The key is overwritten if and only if *status* is 0. Returns the output."""
        said = terminal.type(keys, f"d {status}.")
        self.assertIn(f"restored {status}.", said)
        terminal.close()
        self.assert_imported(status == 0)
        return said

    def assert_imported(self, is_imported=True):
        self.assertEqual(self.kv.get("a").value, b"new" if is_imported else b"old")
        self.kv.put("a", "old")

    def test_it_goes_ahead_however_it_was_started(self):
        self.kv.put("a0", "old")
        (self.home / "run").write_text(f"exec {IMPORT}")
        for text in (
            IMPORT,
            f"set -m; {IMPORT}",
            "sh run",
            f"timeout --foreground 60 {IMPORT}",
            f"{IMPORT} | cat >/dev/null",
            f"{IMPORT} 2>/dev/null",
            f"kvcli bench --prefix=a --keys=1 --count=1 && {IMPORT} --yes",
        ):
            self.assertIn("GOES AHEAD in  1 s", self.finish(self.script(text)))

    def test_a_script_that_captures_the_output_does_not_wait(self):
        self.assertNotIn("verwrite", self.finish(self.script(f"said=$({IMPORT} 2>&1)")))

    def test_under_an_init_process(self):
        """The process tree of ``docker run -t --init``."""
        if not shutil.which("tini"):
            raise SkipTest("needs tini")
        terminal = self.start("tini", "-s", "--", "bash", "-c", IMPORT)
        self.assertIn(COUNTDOWN, terminal.wait_for("1 key written"))
        self.assertEqual(terminal.close(), 0)
        self.assert_imported()

    def test_the_real_countdown_ends_before_the_timeout_of_pexpect(self):
        import pexpect

        command = shlex.join((*KVCLI, f"--peers={self.processes.peers}", "import", "a.env"))
        said, status = pexpect.run(command, withexitstatus=True, cwd=self.home, env=environment())
        self.assertRegex(said.decode(), "(?s)AHEAD in 10 s.*AHEAD in  1 s.*1 key written")
        self.assertEqual(status, 0)
        self.assert_imported()

    def test_answers(self):
        for keys, status in (
            *(("y\n", 0), ("YES\r", 0), ("n\n", 1), ("\n", 1), (CTRL_D, 1)),
            *((CTRL_C, 130), (CTRL_BACKSLASH, 131)),
        ):
            terminal = self.script(PATIENT)
            terminal.wait_for(COUNTDOWN)
            self.finish(terminal, status, keys)

    def test_any_key_stops_the_countdown(self):
        for key in (" ", "\x1b[A", CTRL_Z, "é", "what\n"):
            terminal = self.script(PATIENT)
            terminal.wait_for(COUNTDOWN)
            terminal.type(key, QUESTION)
            self.assertFalse(terminal.has_output())
            self.finish(terminal, 0, "y\n")

    def test_an_answer_key_by_key(self):
        for has_regretted in (False, True):
            terminal = self.script(PATIENT)
            terminal.wait_for(COUNTDOWN)
            terminal.type("y", "answer: y")
            self.assertFalse(terminal.has_output())
            if has_regretted:
                terminal.type(BACKSPACE, QUESTION)
            self.finish(terminal, int(has_regretted), "\n")

    def test_signals_restore_the_terminal(self):
        for number in (signal.SIGTERM, signal.SIGHUP):
            terminal = self.script(f"COUNTDOWN=99 sh -c 'echo $$ >pid; exec {IMPORT}'")
            terminal.wait_for(COUNTDOWN)
            subprocess.run(["kill", f"-{number:d}", (self.home / "pid").read_text().strip()])
            self.finish(terminal, 128 + number)

    def test_commands_side_by_side_restore_the_terminal(self):
        self.finish(self.script(f"{IMPORT} </dev/tty & COUNTDOWN=2 {IMPORT}; wait"))

    def test_earlier_input_is_left_for_the_script(self):
        terminal = self.script(f'read; {IMPORT}; read a; read b; echo "got $a $b"')
        self.assertIn("got n more", self.finish(terminal, 0, "go\nn\nmore\n"))
        self.finish(self.script(f"read; {IMPORT}"), 0, f"go\n{CTRL_D}")  # as `script` sends it

    def test_a_key_after_earlier_input(self):
        terminal = self.script(f"read; {PATIENT}")
        terminal.type("go\ny\n", COUNTDOWN)
        self.finish(terminal, 1, "n\n")

    def test_what_cannot_read_the_keyboard_is_neither_asked_nor_stopped(self):
        for text in (f"set -m; {PATIENT} & wait $!", f"timeout 60 {IMPORT}", f"setsid -w {IMPORT}"):
            said = self.finish(self.script(text))
            self.assertIn("about to overwrite 1 existing key", said)
            self.assertNotIn(QUESTION, said)
        for text in ("cat a.env | kvcli import --format=env", f"echo n | {IMPORT}"):
            self.assertNotIn("verwrite", self.finish(self.script(text)))

    def test_the_variable(self):
        self.assertNotIn("verwrite", self.finish(self.script(f"KVTWIST_CONFIRM=never {IMPORT}")))
        for text in (
            f"KVTWIST_CONFIRM=wait {IMPORT}",
            f"KVTWIST_CONFIRM=wait {IMPORT} &>/dev/null",
            "kvcli delete --prefix=a &>/dev/null",
            "KVTWIST_CONFIRM=never kvcli delete --prefix=a",
        ):
            terminal = self.script(text)
            self.assertNotIn(COUNTDOWN, terminal.wait_for(QUESTION))
            self.assertFalse(terminal.has_output())
            self.finish(terminal, 1, "n\n")

    def test_a_bad_value_of_the_variable(self):
        done = subprocess.run(
            (*KVCLI, f"--peers={self.processes.peers}", "import", str(self.home / "a.env")),
            env=environment() | {"KVTWIST_CONFIRM": "yes"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=SECONDS_MAX,
        )
        self.assertRegex(done.stderr, b"^kvcli: KVTWIST_CONFIRM must be never, wait or .*'yes'")
        self.assertEqual(done.returncode, 2)
        self.assert_imported(False)

    def test_the_shell_waits(self):
        terminal = self.start("kvcli", "shell")
        terminal.wait_for(PROMPT)
        self.kv.put("a0", "old")
        for line in ("import a.env", "bench --prefix=a --keys=1 --count=1"):
            self.assertNotIn(COUNTDOWN, terminal.type(f"{line}\n", QUESTION))
            self.assertFalse(terminal.has_output())
            terminal.type("n\n")
        terminal.type(CTRL_D, "\n")
        self.assertEqual(terminal.close(), 0)
        self.assert_imported(False)

    def test_fresh(self):
        self.kv.close()
        self.processes.nodes[1].kill()
        (old := self.home / "node-1.kvtwist/old").touch()
        port = f"--port={self.processes.ports[0]}"
        terminal = self.script(f"kvcli local 1 --fresh --dashboard-port=0 {port}")
        self.assertIn(COUNTDOWN, terminal.wait_for("is ready"))
        terminal.type(CTRL_C, "restored")
        terminal.close()
        self.assertFalse(old.exists())
