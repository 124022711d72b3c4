"""``kvcli shell`` on a terminal and in a pipe."""

from __future__ import annotations

import os
import pty
import select
import shlex
import signal
import subprocess
import sys
import termios
import time
from collections.abc import Iterable
from typing import Final

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.testing.processes import prepare
from tests.processes.nodes import KVCLI, SECONDS_MAX, Processes, environment

CTRL_C: Final = "\x03"
CTRL_D: Final = "\x04"
PROMPT: Final = "kvcli> "
AUDIT: Final = """
import sys
def report(event, _):
    if event in ("socket.connect", "subprocess.Popen", "os.fork", "os.posix_spawn"):
        print(event, file=sys.stderr)
sys.addaudithook(report)
"""


def _as_at_a_terminal() -> None:
    """The tests may be a background job of a script, which ignores SIGQUIT."""
    prepare()
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)


class Terminal:
    """A terminal on which a person has started a command."""

    def __init__(self, command: Iterable[str], home: str) -> None:
        self._terminal, other_end = pty.openpty()
        self._process = subprocess.Popen(
            # A new session, whose terminal is the first one that it opens.
            ("setsid", "--ctty", "--wait", *command),
            stdin=other_end,
            stdout=other_end,
            stderr=other_end,
            env=environment() | {"HOME": home, "TERM": "dumb"},
            preexec_fn=_as_at_a_terminal,
        )
        os.close(other_end)

    def type(self, text: str, until: str = PROMPT) -> str:
        """Type *text*, and wait for an answer. Returns everything up to its end."""
        os.write(self._terminal, text.encode())
        return self.wait_for(until)

    def has_output(self) -> bool:
        """Whether there is new output, or comes within a second."""
        return bool(select.select([self._terminal], [], [], 1.0)[0])

    def wait_for(self, text: str) -> str:
        """Wait until the output has *text*, and return the output since the last call."""
        seen, end = "", time.monotonic() + SECONDS_MAX
        while text not in seen:
            if not select.select([self._terminal], [], [], end - time.monotonic())[0]:
                raise AssertionError(f"no {text!r} in {seen!r}")
            seen += os.read(self._terminal, 4096).decode()
        return seen

    def terminate(self) -> bool:
        """Send SIGTERM, and wait for the end. Returns whether the terminal echoes again."""
        self._process.terminate()
        self._process.wait(SECONDS_MAX)
        return bool(termios.tcgetattr(self._terminal)[3] & termios.ECHO)

    def close(self) -> int:
        """Close the terminal, and return the exit code of the command."""
        try:
            return self._process.wait(SECONDS_MAX)
        finally:
            self._process.kill()
            os.close(self._terminal)


class ShellTests(SynchronousTestCase):
    """One node in its own process."""

    def setUp(self) -> None:
        self.processes = Processes(nodes=1)
        self.addCleanup(self.processes.close)
        self.processes.found()

    def test_terminal(self) -> None:
        """`kvcli` alone starts a shell. Ctrl-C ends a command, and Ctrl-D the shell. The next one
        knows the earlier lines."""
        command = (*KVCLI, f"--peers={self.processes.peers}")
        terminal = Terminal(command, str(self.processes.directory))
        terminal.wait_for(PROMPT)
        terminal.type("put user:42 'Alice Smith'\n")
        self.assertIn("Alice Smith", terminal.type("ge\tuser:42\n"))
        terminal.type("watch user:42\n", "\n")
        while not terminal.has_output():  # it may not have begun to watch
            self.processes.kvcli("put", "user:42", "Bob")
        terminal.wait_for("Bob")
        terminal.type(CTRL_C)
        terminal.type("transaction\n", "Ctrl-D")
        self.assertIn("line 1", terminal.type(f"oops\nput user:42 Half\n{CTRL_D}"))
        self.assertIn("Everything works", terminal.type("status\n"))
        self.assertIn("Bob", terminal.type("get user:42\n"))
        terminal.type(CTRL_D, "\n")
        self.assertEqual(terminal.close(), 0)
        terminal = Terminal(command, str(self.processes.directory))
        terminal.wait_for(PROMPT)
        self.assertIn("get user:42", terminal.type("\x1b[A", "42"))
        terminal.type("\n")
        terminal.type(CTRL_D, "\n")
        self.assertEqual(terminal.close(), 0)

    def start(self, *words: str, script: str = 'exec "$@"') -> Terminal:
        command = (*KVCLI, f"--peers={self.processes.peers}", *words)
        return Terminal(
            ("sh", "-c", f"cd; {script}", "sh", *command), str(self.processes.directory)
        )

    def test_questions(self) -> None:
        """No, Ctrl-D and Ctrl-C destroy nothing. With --yes, nothing is asked."""
        kvcli = self.processes.kvcli
        kvcli("import", stdin=b"u0=old\nu1=old\nu01=old")
        (self.processes.directory / "a.env").write_text("u0=new\nother=new\n")
        bench = "bench --prefix=u --keys=1 --count=9"
        for words, amount, answer, status in (
            ("delete --prefix=u", "Delete 3 keys with the prefix 'u'", CTRL_C, -signal.SIGINT),
            (bench, "Overwrite up to 1 key with the prefix 'u'", CTRL_D, 1),
            ("import a.env", "Overwrite 1 existing key", "\n", 1),
            ("import a.env", "Overwrite 1 existing key", "y\n", 0),
        ):
            terminal = self.start(*words.split())
            question = rf"{amount} in cluster \w{{8}} at {self.processes.peers}\?"
            self.assertRegex(terminal.wait_for("[y/N]"), question)
            terminal.type(answer, "")
            self.assertEqual(terminal.close(), status)
            self.assertEqual(kvcli("get", "u0").stdout, b"old\n" if status else b"new\n")
        terminal = self.start()
        terminal.wait_for(PROMPT)
        for line in (bench, "import a.env"):
            terminal.type(f"{line}\n", "? [y/N]")
            terminal.type("n\n")
        terminal.type(CTRL_D, "\n")
        self.assertEqual(terminal.close(), 0)
        script = '"$@" import a.env --yes; echo | "$@" delete --prefix=u --yes'
        terminal = self.start(script=script)
        said = terminal.wait_for("3 keys deleted")
        self.assertEqual((said.count("verwrite"), terminal.close()), (0, 0))

    def test_questions_with_redirected_errors(self) -> None:
        home = self.processes.directory
        (home / "a.env").write_text("a=1")
        self.processes.kvcli("put", "a", "0")
        kvcli = shlex.join((*KVCLI, f"--peers={self.processes.peers}"))
        terminal = Terminal(("bash", "--norc"), str(home))
        for line in (
            f"KVTWIST_CONFIRM=wait {kvcli} import ~/a.env 2>&1 | cat >~/log",
            f"{kvcli} import ~/a.env 2>~/log",
            f"{kvcli} delete --prefix=a 2>/dev/null",
        ):
            terminal.type(f"{line}; echo end$PIPESTATUS\n", "? [y/N]: ")
            terminal.type("what\n", "? [y/N]: ")
            self.assertIn("\nend1", terminal.type(CTRL_D, "end1"))
        self.assertEqual(self.processes.kvcli("get", "a").stdout, b"0\n")
        line = f"{kvcli} import ~/a.env 2>>~/log"
        said = terminal.type(f"{line} & wait $!; echo end$?; exit\n", "end0")
        self.assertEqual((said.count("1 key written"), terminal.close()), (1, 0))
        self.assertEqual((home / "log").read_text(), "")

    def test_ctrl_c_that_interrupts_no_system_call(self) -> None:
        """Another thread takes the signal, which has the effect of one just before the read."""
        program = (
            "import signal, threading, time; from kvtwist.cli import confirmation, signals;"
            "signals.end_at_signals();"
            "threading.Thread(target=time.sleep, args=[60], daemon=True).start();"
            "signals.hold_signals(); confirmation.confirm('delete')"
        )
        terminal = Terminal((sys.executable, "-c", program), str(self.processes.directory))
        terminal.wait_for("[y/N]: ")
        self.assertFalse(terminal.has_output())
        terminal.type(CTRL_C, "")
        self.assertEqual(terminal.close(), 130)

    def test_question_of_fresh(self) -> None:
        self.processes.nodes[1].kill()
        terminal = self.start("local", "1", "--fresh", f"--port={self.processes.ports[0]}")
        self.assertRegex(terminal.wait_for("[y/N]"), r"all data of cluster \w{8} in .*\(1 node, \d")
        terminal.type("n\n", "")
        self.assertEqual(terminal.close(), 1)
        self.assertTrue((self.processes.directory / "node-1.kvtwist/CURRENT").exists())

    def test_top_ends_and_restores_the_terminal(self) -> None:
        for key, status in (("q", 0), (CTRL_C, 130)):
            script = 'trap : INT; "$@"; echo "status $?"; stty -a; echo end'
            terminal = self.start("top", "--interval=500ms", script=script)
            terminal.wait_for("requests/s")
            self.assertRegex(terminal.type(key, "\nend"), f"(?s)status {status}.* icanon.* echo ")
            terminal.close()

    def test_sigterm(self) -> None:
        """It restores the terminal. The exit code says if a write may have been done."""
        command = (*KVCLI, f"--peers={self.processes.peers}")
        terminal = Terminal(command, str(self.processes.directory))
        terminal.wait_for(PROMPT)
        terminal.type("put k 1\n")
        self.assertFalse(terminal.has_output())
        self.assertTrue(terminal.terminate())
        self.assertEqual(terminal.close(), -signal.SIGTERM)
        terminal = Terminal(command, str(self.processes.directory))
        terminal.wait_for(PROMPT)
        terminal.type("put k 2\n")
        self.processes.nodes[1].signal(signal.SIGSTOP)
        terminal.type("put k 3\n", "\n")
        self.assertFalse(terminal.has_output())
        terminal.terminate()
        terminal.wait_for("the outcome of the write is unknown")
        self.assertEqual(terminal.close(), 5)

    def test_pipe(self) -> None:
        """A hundred commands start no process, and share their connections."""
        lines = ["put k v", *["get k"] * 100]
        done = subprocess.run(
            (*KVCLI[:-1], AUDIT + KVCLI[-1], f"--peers={self.processes.peers}", "shell"),
            input="\n".join(lines).encode(),
            capture_output=True,
            timeout=SECONDS_MAX,
            env=environment(),
        )
        self.assertEqual((done.returncode, done.stdout), (0, b"v\n" * 100))
        self.assertEqual({*done.stderr.split()}, {b"socket.connect"})
        self.assertLess(len(done.stderr.split()), 5)
