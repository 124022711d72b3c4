"""All commands of ``kvcli``.

The modules of `COMMANDS` define the commands and their help. They import the code of a command only
when it runs, so ``kvcli --help`` is fast.
"""

from __future__ import annotations

import errno
import sys
from collections import UserDict
from collections.abc import Iterator
from importlib import import_module
from typing import Final

import click

from kvtwist.cli.exit_codes import EXIT_CODES, EXIT_NOT_FOUND, EXIT_USAGE
from kvtwist.cli.group import Invocation, cli
from kvtwist.cli.signals import Interruption, end_by
from kvtwist.cli.usage import report_usage

__all__ = ["EXIT_CODES", "Invocation", "cli", "run_command"]

COMMANDS: Final = (
    "data.one_key",
    "data.many_keys",
    "data.watch",
    "data.batch",
    "data.lock",
    "data.register",
    "data.importing.command",
    "cluster.du",
    "cluster.cluster_commands",
    "cluster.member_commands",
    "files.commands",
    "cert.commands",
    "bench.command",
    "shell",
)
"""These modules add their commands to `cli`. Those that scripts use most come first."""
QUEUE_COMMANDS: Final = ("queues.commands", "queues.work", "queues.dashboard.command")
"""These add to one group, so they are imported together."""


class _Commands(UserDict[str, click.Command]):
    """Imports modules only until one has added the wanted command."""

    def __contains__(self, name: object) -> bool:
        for module in QUEUE_COMMANDS if name == "queue" else ():
            import_module(f"kvtwist.cli.{module}")
        for module in COMMANDS:
            if name in self.data:
                break
            import_module(f"kvtwist.cli.{module}")
        return name in self.data

    def __missing__(self, name: str) -> click.Command:
        if name not in self:
            raise KeyError(name)
        return self.data[name]

    def __iter__(self) -> Iterator[str]:
        for module in (*COMMANDS, *QUEUE_COMMANDS):
            import_module(f"kvtwist.cli.{module}")
        return iter(self.data)

    def __len__(self) -> int:
        return sum(1 for _ in self)


cli.commands = _Commands(cli.commands)


def run_command() -> None:
    try:
        # On Windows click would expand *, ~ and %NAME% in keys and values.
        cli.main(prog_name="kvcli", standalone_mode=False, windows_expand_args=False)
    except click.ClickException as error:
        report_usage(error)
        sys.exit(EXIT_USAGE)
    except click.Abort:  # Ctrl-D at a question, or a signal while a result is printed
        if Interruption.latest and Interruption.latest.number:
            end_by(Interruption.latest.number)
        sys.exit(EXIT_NOT_FOUND)
    except OSError as error:  # click prints --help and --version itself
        if error.errno != errno.ENOSPC or error.filename:
            raise
        from kvtwist.cli.run import exit_code_of_output

        sys.exit(exit_code_of_output(error))
