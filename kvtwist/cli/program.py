"""All commands of ``kvcli``, and the handling of wrong command lines.

The imported modules define the commands and their help. They import the code of a command only when
it runs, so ``kvcli --help`` is fast.
"""

from __future__ import annotations

import sys

import click

from kvtwist.cli import shell
from kvtwist.cli.bench import command as bench_command
from kvtwist.cli.cert import commands as cert_commands
from kvtwist.cli.cluster import cluster_commands, member_commands
from kvtwist.cli.data import batch, lock, many_keys
from kvtwist.cli.data import one_key as data
from kvtwist.cli.exit_codes import EXIT_CODES, EXIT_NOT_FOUND, EXIT_USAGE
from kvtwist.cli.files import commands as file_commands
from kvtwist.cli.group import Invocation, cli

__all__ = ["EXIT_CODES", "Invocation", "cli", "run_command"]

COMMANDS = (
    data,
    many_keys,
    batch,
    lock,
    cluster_commands,
    member_commands,
    file_commands,
    cert_commands,
    bench_command,
    shell,
)
"""These modules add their commands to `cli`."""


def run_command() -> None:
    try:
        # On Windows click would expand *, ~ and %NAME% in keys and values.
        cli.main(prog_name="kvcli", standalone_mode=False, windows_expand_args=False)
    except click.ClickException as error:
        report_usage(error)
        sys.exit(EXIT_USAGE)
    except click.Abort:  # Ctrl-D at a question
        sys.exit(EXIT_NOT_FOUND)


def report_usage(error: click.ClickException) -> None:
    """Print one line about a wrong command line, or the help if that is missing."""
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        click.echo(error.format_message(), err=True)
    elif isinstance(error, click.UsageError):
        where = error.ctx.command_path if error.ctx else "kvcli"
        click.echo(f"kvcli: {_explain(error)} (see {where} --help)", err=True)
    else:
        click.echo(f"kvcli: {error.format_message()}", err=True)


def _explain(error: click.UsageError) -> str:
    message = " ".join(error.format_message().split())
    takes_text = error.ctx is not None and any(
        isinstance(each, click.Argument) for each in error.ctx.command.params
    )
    if isinstance(error, click.NoSuchOption) and takes_text and not error.possibilities:
        return f"{message} If it is not an option, write -- before it."
    return message
