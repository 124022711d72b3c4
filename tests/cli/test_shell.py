"""``kvcli shell``: many commands with one client."""

from __future__ import annotations

import builtins
import io
import json
import subprocess
import sys
from collections.abc import Coroutine
from typing import Any
from unittest import mock

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.cli import confirmation, shell
from kvtwist.cli.input_lines import Source
from kvtwist.cli.program import Invocation
from kvtwist.cli.shell import Shell, completions
from kvtwist.cli.show import Printer
from kvtwist.cli.signals import Terminated
from kvtwist.errors import ConfigurationError, OutcomeUnknown
from tests.cli.test_commands import CommandTestCase
from tests.cli.test_show import Console

Work = Coroutine[Any, Any, int]


class ShellCase(CommandTestCase):
    """Has a shell with the client of a simulated cluster.

    :ivar interrupted: whether Ctrl-C comes while the next command waits.
    """

    interrupted = False

    def setUp(self) -> None:
        super().setUp()
        invocation = Invocation("10.0.0.1:8001", 5.0, Printer(as_json=False))
        self.shell = Shell(invocation, ["--timeout=5.0"], self.client, self.wait)

    def wait(self, work: Work) -> int:
        running = Deferred.fromCoroutine(work)
        if self.interrupted:
            self.interrupted = False
            running.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            raise KeyboardInterrupt
        status = self.result_of(running)
        assert isinstance(status, int)
        return status


class FileTests(ShellCase):
    """The commands come from a file or another program."""

    def carry_out(self, *lines: str) -> tuple[int, Console]:
        console = Console(self)
        self.patch(sys, "stdin", None)
        return self.shell.carry_out_file(Source(io.BytesIO("\n".join(lines).encode()))), console

    def test_commands(self) -> None:
        """The output is that of the same commands in a shell. Comments and empty lines are
        skipped."""
        code, console = self.carry_out(
            "# users",
            "",
            "put user:1 'Alice  Smith'",
            "  kvcli get user:1",
            "get --json user:1",
            "scan user:",
            "get -h",
        )
        self.assertEqual((code, console.err), (0, ""))
        first, second, third, usage, *_ = console.out.splitlines()
        self.assertEqual((first, third), ("Alice  Smith", "user:1\tAlice  Smith"))
        self.assertEqual(json.loads(second)["value"], "Alice  Smith")
        self.assertEqual(usage, "Usage: kvcli get [OPTIONS] KEY")

    def test_each_value_ends_its_line(self):
        self.carry_out("put a '\x01'", "put b text")
        self.assertEqual(self.carry_out("get a", "get b")[1].out, "\x01\ntext\n")

    def test_not_found(self) -> None:
        """A key that is not found does not end it, but counts for the exit code."""
        code, console = self.carry_out("get a", "put a 1", "get a")
        self.assertEqual(code, 1)
        self.assert_printed(console, "1\n", "kvcli: a: not found\n")

    def test_errors(self) -> None:
        """At any other error it stops. The exit code is that of the command, and the output has the
        number of the line."""
        line = f"put a {'v' * 1001}"
        code, console = self.carry_out("put a 1", "put b 'two\nlines'", line, "put a 2")
        self.assertEqual(code, 4)
        self.assertRegex(console.err, r"value_bytes_max=1,000\nkvcli: stopped at line 4\n$")
        self.assertEqual(self.carry_out("get a", "exit", "get a")[1].out, "1\n")

    def test_spellings(self) -> None:
        """Commands in upper case, and numbers as in a batch."""
        code, console = self.carry_out("INCR n 5", "incr n -2", "GET n", "QUIT", "x")
        self.assertEqual((code, console.out, console.err), (0, "5\n3\n3\n", ""))

    def test_bad_lines(self) -> None:
        """It stops with one error, which has the line and the cause. A command
        cannot read from standard input, because it would get the next commands."""
        readers = ("put a -", "cas a - 0", "batch", "transaction", "import")
        for line, why in (
            ("put a", "Missing argument 'VALUE'. (see kvcli put --help)"),
            ("put a 'b", "no closing quotation"),
            ("gte a", "No such command. Did you mean 'get'?"),
            ('put a {"a":1}', "put JSON in single quotes"),
            ("put a O'Brien\nput b O'Neil", "write an apostrophe as"),
            *((command, "standard input has the commands") for command in readers),
        ):
            error = str(self.assertRaises(ConfigurationError, self.carry_out, "", line, "put a 1"))
            self.assertRegex(error, r"\Aline 2: .*\Z")
            self.assertIn(why, error)
        self.assertEqual(self.carry_out("get a")[0], 1)

    def test_signal_after_a_write(self) -> None:
        """It does not end the process by the signal, which would mean "not done"."""
        self.patch(shell, "end_by", self.fail)
        self.patch(sys, "stdin", None)
        for signalled in (Terminated, KeyboardInterrupt):
            stream = mock.Mock(read1=mock.Mock(side_effect=[b"incr n\n", signalled]))
            Console(self)
            error = self.assertRaises(OutcomeUnknown, self.shell.carry_out_file, Source(stream))
            self.assertIn("interrupted at line 1", str(error))
        self.assertEqual(self.result_of(self.client.get("n")).value, b"2")

    def test_other_commands(self) -> None:
        """A command that is not about keys runs in a process of its own, with the options of the
        shell."""
        process = mock.Mock()
        process.return_value.wait.side_effect = [KeyboardInterrupt, 3]
        self.patch(subprocess, "Popen", process)
        self.assertEqual(self.carry_out("status --wait", "get a")[0], 3)
        self.assertEqual(process.call_args.args[0][-3:], ["--timeout=5.0", "status", "--wait"])


class ConversationTests(ShellCase):
    """A person types the commands."""

    def type(self, *lines: str | type[BaseException]) -> Console:
        """Type these lines, and then Ctrl-D. Returns the output after the first line."""
        console = Console(self)
        typed = iter((*lines, EOFError))

        def read(prompt: str) -> str:
            line = next(typed)
            if isinstance(line, str):
                return line
            raise line

        self.patch(builtins, "input", read)
        self.patch(shell, "HISTORY", self.mktemp())
        self.shell.converse()
        return console

    def test_errors(self) -> None:
        """It goes on after each error."""
        console = self.type("put a", "nope", "get a", "put a 1", "get a")
        self.assertTrue(console.out.endswith("Type a command, or help.\n1\n\n"), console.out)
        self.assertEqual(console.err.count("\n"), 4)
        self.assertIn("kvcli: commands: backup, batch, bench, cas,", console.err)

    def test_ctrl_c(self) -> None:
        """It ends a command or a line, and not the shell. The outcome of a write is unknown."""
        self.assertTrue(self.type(KeyboardInterrupt, "put a 1", "get a").out.endswith("\n1\n\n"))
        self.interrupted = True
        self.assertEqual(self.type("get a", "get a").err, "")
        self.interrupted = True
        self.assertIn("interrupted: the outcome of the write", self.type("put a 2", "get a").err)

    def test_sigterm_before_the_prompt(self) -> None:
        """The write has returned, and nothing has told the person so."""
        self.patch(sys, "exit", mock.Mock(side_effect=Terminated))
        self.assertRaises(OutcomeUnknown, self.type, "put a 1")
        self.assertRaises(Terminated, self.type, "get a")

    def test_json_without_quotes(self) -> None:
        console = self.type('put k {"a":1}', "get k")
        self.assertRegex(console.err, r"\Akvcli: word 3 .* single quotes\nkvcli: k: not found\n\Z")

    def test_quotes_over_lines(self) -> None:
        self.assertIn("\na\n\nb\n", self.type("put k 'a", "", "b'", "get k").out)

    def test_question(self) -> None:
        """Before it deletes many keys, it asks. Ctrl-C means no."""
        self.patch(sys, "stdin", None)
        self.patch(confirmation, "_can_ask", lambda: True)
        confirm = mock.Mock(side_effect=[KeyboardInterrupt, False, True])
        self.patch(confirmation, "_ask", confirm)
        delete = "delete --prefix a:"
        console = self.type("put a:1 1", delete, delete, "get a:1", delete, "get a:1")
        self.assertTrue(console.out.endswith("\n1\n1 key deleted\n\n"), console.out)
        question = r"Delete 1 key with the prefix 'a:' in cluster \w{8} at 10.0.0.1:8001\?"
        self.assertRegex(confirm.call_args.args[0], question)
        self.type(f"{delete} --dry-run", f"{delete} --yes")
        self.assertEqual(confirm.call_count, 3)

    def test_a_prefix_is_not_a_pattern(self) -> None:
        self.patch(sys, "stdin", None)
        self.type("put a*b 1")
        for command in (
            "scan",
            "count",
            "du",
            "export",
            "delete --dry-run --prefix",
            "delete --yes --prefix",
        ):
            self.assertIn("not a pattern", self.type(f"{command} b*").err, command)
            self.assertEqual(self.type(f"{command} a*", f"{command} b").err, "", command)


class LineTests(CommandTestCase):
    """The completion of a line."""

    def test_file_names(self) -> None:
        for before, option in (("import ", ""), ("export --from ", ""), ("export ", "--from=")):
            self.assertEqual(completions(before, option + __file__[:-1]), [f"{option}{__file__} "])

    def test_completion(self) -> None:
        """Commands and their options are completed."""
        self.assertEqual(completions("", "ge"), ["get "])
        self.assertEqual(completions("member ", "d"), ["decommission "])
        self.assertEqual(completions("get key ", "--r"), ["--raw "])
        self.assertEqual(completions("bench --workload ", "m"), ["mixed "])
        self.assertEqual(completions("get 'a ", "b"), [])
