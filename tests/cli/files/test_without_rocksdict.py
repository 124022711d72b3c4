"""What needs a data directory says so in one line if rocksdict is missing, and touches no file."""

import sys
from pathlib import Path
from unittest import mock

import click
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.files import commands
from kvtwist.errors import ConfigurationError
from kvtwist.storage.rocks import RocksEngine


class WithoutRocksdictTests(SynchronousTestCase):
    def test_refusals(self):
        top = Path(self.mktemp())
        top.mkdir()
        for command, arguments in (
            (commands.check, [top]),
            (commands.restore, [top / "file", "--id=a", f"--data-dir={top}/a"]),
            (commands.salvage, [top / "file", top]),
            (commands.migrate, [top]),
        ):
            context = command.make_context("", [*map(str, arguments)], obj=mock.Mock())
            with self.assertRaisesRegex(click.ClickException, "needs rocksdict.*pip install"):
                self.without_rocksdict(command.invoke, context)
        self.assertRaises(ConfigurationError, self.without_rocksdict, RocksEngine, top / "a")
        self.assertEqual([*top.iterdir()], [])

    def without_rocksdict(self, function, argument):
        module, sys.modules["rocksdict"] = sys.modules["rocksdict"], None
        try:
            function(argument)
        finally:
            sys.modules["rocksdict"] = module
