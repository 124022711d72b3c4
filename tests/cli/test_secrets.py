"""No error of ``kvcli`` repeats a value, or a part of one."""

import io
import sys

import click

from kvtwist.cli.group import Command
from kvtwist.cli.input_lines import Source
from kvtwist.cli.program import cli
from kvtwist.errors import ConfigurationError
from tests.cli.test_main import CommandLineTestCase
from tests.cli.test_shell import ShellCase
from tests.cli.test_show import Console

PEM = "-----BEGIN PRIVATE KEY-----\nHunter2\n-----END PRIVATE KEY-----"
LINES = (
    "put k two Hunter2",
    "put k v --ttl Hunter2",
    "put k v --ttl 'Hunter2 is no is not Hunter2'",
    "put k 'Hunter2",
    "put k Hunter2'",
    r"put k Hunter2\Hunter2",
    'put k {"a":"Hunter2"}',
    "put k --ttl=Hunter2",
    "put k Hunter2 # a comment",
    "incr k Hunter2",
    "touch k Hunter2",
    "if k Hunter2",
    "cas k 1 Hunter2",
    "Hunter2",
    "--Hunter2",
    f"put k {PEM}",
)


class ArgumentTests(CommandLineTestCase):
    def assert_hidden(self, *arguments, stdin=b"", says=""):
        code, out, err = self.kvcli(*arguments, stdin=stdin)
        self.assertEqual((code, out, err.count("\n")), (2, "", 1), (arguments, err))
        self.assertNotIn("hunter", err.lower())
        self.assertIn(says, err)

    def test_a_value_that_begins_with_a_dash(self):
        for value in (PEM, "--hunter", "--ttlhunter", "--Hunter2=x"):
            for before, after in (
                (["put", "k"], []),
                (["cas", "k"], ["0"]),
                (["queue", "put", "q"], []),
                (["register", "k"], ["--", "true"]),
            ):
                self.assert_hidden(*before, value, *after, says="no such option")

    def test_a_value_in_another_place(self):
        for command in ((), ("queue",), ("get",), ("help",), ("status",)):
            self.assert_hidden(*command, PEM)
        for words, says in (
            ("put k two Hunter2 Hunter2", "2 extra arguments"),
            ("queue put q two Hunter2", "1 extra argument"),
            ("cas k 1 Hunter2", "'VERSION': it is not a valid integer"),
            ("touch k Hunter2", "'TIME': it is no duration"),
            ("incr k Hunter2", "'[N]': it is not a valid integer"),
            ("queue show q --state Hunter2", "'--state': it is not one of 'waiting'"),
            ("Hunter2", "No such command"),
            ("queue Hunter2", "No such command"),
        ):
            self.assert_hidden(*words.split(), says=says)

    def test_a_mistyped_option_gets_advice(self):
        self.assert_usage_error("put", "k", "v", "--tttl=5", says="'--ttl'?")
        self.assert_usage_error("scan", "--limt=5", says="option '--limt'. Did you mean '--limit'?")

    def test_every_command_hides_extra_arguments(self):
        commands = [cli]
        for each in commands:
            if isinstance(each, click.Group):
                commands += each.commands.values()
            else:
                self.assertIsInstance(each, Command)

    def test_batch_and_transaction(self):
        for line in LINES:
            for kind in ("batch", "transaction"):
                self.assert_hidden(kind, stdin=f"get k\n{line}\n".encode(), says="line 2")


class ShellTests(ShellCase):
    size = 1

    def test_a_file(self):
        Console(self)
        self.patch(sys, "stdin", None)
        for line in LINES:
            source = Source(io.BytesIO(f"\n{line}\n".encode()))
            error = str(self.assertRaises(ConfigurationError, self.shell.carry_out_file, source))
            self.assertTrue(error.startswith("line 2: "), error)
            self.assertNotIn("hunter", error.lower())
