"""Every example in the documents for users works as it is printed."""

from __future__ import annotations

import shutil
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.processes.nodes import CHECKOUT, Processes
from tests.processes.reader import NAMESPACES, ExampleError, Reader, is_shown, ports_of

SECONDS_MAX = 300.0
"""Enough for a busy machine. On an idle one, each document takes half a minute at most."""


class DocumentTests(SynchronousTestCase):
    """Runs the examples of each document, from top to bottom."""

    def test_readme(self) -> None:
        """The examples for newcomers work."""
        self.assert_runs("README.md")

    def test_tutorial(self):
        self.assert_runs("docs/tutorial.md")

    def test_runbooks(self):
        self.assert_runs("docs/runbooks.md")

    def test_operations(self) -> None:
        """The commands for operators work."""
        self.assert_runs("docs/operations.md")

    def test_backup(self) -> None:
        """The commands that back up, restore and salvage work."""
        self.assert_runs("docs/backup.md")

    def test_security(self) -> None:
        """The commands that make certificates work."""
        self.assert_runs("docs/security.md")

    def test_consistency(self) -> None:
        """A node in memory refuses writes over its limit."""
        self.assert_runs("docs/consistency.md")

    def test_recipes(self) -> None:
        self.assert_runs("docs/recipes.md")

    def test_queues(self) -> None:
        self.assert_runs("docs/queues.md")

    def test_typed(self) -> None:
        self.assert_runs("docs/typed.md")

    def test_clients(self) -> None:
        """The programs with each form of the client work."""
        self.assert_runs("docs/clients.md")

    def test_testing(self) -> None:
        """The test with a simulated cluster works."""
        self.assert_runs("docs/testing.md")

    def test_redis(self) -> None:
        """The examples for Redis clients work."""
        if shutil.which("redis-cli") is None:
            raise SkipTest("needs redis-cli")
        self.assert_runs("docs/redis.md")

    def test_http(self) -> None:
        self.assert_runs("docs/http.md")

    def test_protocol(self) -> None:
        """The examples for clients in other languages work."""
        self.assert_runs("docs/protocol.md")

    def assert_runs(self, name: str) -> None:
        """Run every example of the document *name*."""
        document = CHECKOUT / name
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        command = (sys.executable, "-m", "tests.processes.reader", str(document))
        reader = processes.run((*self.namespaces(document), *command), "reader")
        self.assertTrue(reader.ends_within(SECONDS_MAX), reader.output)
        self.assertEqual((reader.status, reader.output), (0, ""), reader.output)

    def namespaces(self, document: Path) -> tuple[str, ...]:
        """Return the command that runs a program on a network where the document's ports are free;
        empty if they are free here."""
        if subprocess.run((*NAMESPACES, "true"), check=False, capture_output=True).returncode == 0:
            return NAMESPACES
        for port in ports_of(document.read_text()):
            try:
                socket.create_server(("127.0.0.1", port)).close()
            except OSError as error:
                raise SkipTest(f"port {port} is taken, and there are no namespaces") from error
        return ()


class ReaderTests(SynchronousTestCase):
    """X2: `Reader` notices examples that fail."""

    def read(self, kind: str, *lines: str, before: str = "") -> None:
        """Read a document with one block."""
        text = "\n".join(["# Title", "", before, f"```{kind}", *lines, "```", ""])
        with closing(Reader(text)) as reader:
            reader.read()

    def assert_noticed(self, kind: str, *lines: str, says: str) -> None:
        """Check that reading fails, with the line and the reason."""
        with self.assertRaises(ExampleError) as caught:
            self.read(kind, *lines)
        self.assertIn("line 4: ", str(caught.exception))
        self.assertIn(says, str(caught.exception))

    def test_commands(self) -> None:
        """A command that fails is noticed, at any place."""
        self.read("sh", "export A=1  # a comment", "test $A = 1 \\", "  -a 2 = 2")
        self.assert_noticed("sh", "false", "true", says="ended with 1")

    def test_output(self) -> None:
        """Output that differs from the document, or that it does not show, is noticed."""
        self.read("console", "$ cd /", "$ export A=1", "$ echo $PWD $A", "/ 1")
        self.read("console", "$ ls /nowhere", "ls: ...", before="A failure that is shown.")
        self.assert_noticed("console", "$ echo alice", "bob", says="printed:\nalice")
        self.assert_noticed("console", "$ echo alice", says="printed:\nalice")
        self.assert_noticed("console", "$ false", says="ended with 1")
        self.assert_noticed("console", "alice", says="no command")

    def test_programs(self) -> None:
        """A program without output is noticed."""
        self.read("python", "print(__file__[-6:])", before="As `try.py`:")
        self.assert_noticed("python", "def main():", "    print(1)", says="ended with 0")
        self.assert_noticed("python", "print(undefined)", says="NameError")

    def test_servers(self) -> None:
        """A node that does not start is noticed."""
        self.assert_noticed("sh", "twistd -n kvnode --nope", says="does not serve")

    def test_a_local_cluster_that_listens_is_not_ready_yet(self) -> None:
        """Its later ports would pass for those of the next command."""
        self.patch(Reader, "_settle", lambda _: self.fail("it was taken for ready"))
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        program = f"import socket, time; s = socket.create_server(('127.0.0.1', {port}))"
        command = f'python -c "{program}; time.sleep(0.5)"  # as kvcli local on :{port}'
        self.assert_noticed("sh", command, says="does not serve")

    def test_blocks_that_do_not_say_what_they_are(self) -> None:
        """A block without a language is an error, because it would not be tried."""
        self.assert_noticed("", "kvcli status", says="write after ```")
        self.assertRaises(ExampleError, Reader, "# Title\n\n    kvcli status\n")

    def test_what_may_differ(self) -> None:
        """Numbers may differ from the document, and ``...`` stands for any text."""
        for expected, printed in (
            ("node-1  7.5 s, in term 1", "node-2   12 s, in term 31\n"),
            ("...\nleader", "a\nb\nleader\n"),
            ("a ... c", "a b c"),
            ("", "\n"),
        ):
            self.assertTrue(is_shown(expected, printed), expected)
        for expected, printed in (
            ("alice", "alice 1"),
            ("node", "nodes"),
            ("a...", "b"),
            ("", "a"),
        ):
            self.assertFalse(is_shown(expected, printed), expected)
