"""All commands of ``kvcli``.

The imported modules define the commands and their help. They import the code of a command only when
it runs, so ``kvcli --help`` is fast.
"""

from __future__ import annotations

import errno
import sys

import click

from kvtwist.cli import shell
from kvtwist.cli.bench import command as bench_command
from kvtwist.cli.cert import commands as cert_commands
from kvtwist.cli.cluster import cluster_commands, du, member_commands
from kvtwist.cli.data import batch, lock, many_keys, one_key, register, watch
from kvtwist.cli.data.importing import command as import_command
from kvtwist.cli.exit_codes import EXIT_CODES, EXIT_NOT_FOUND, EXIT_USAGE
from kvtwist.cli.files import commands as file_commands
from kvtwist.cli.group import Invocation, cli
from kvtwist.cli.queues import commands as queue_commands
from kvtwist.cli.queues import work
from kvtwist.cli.queues.dashboard import command as queue_dashboard
from kvtwist.cli.signals import Interruption, end_by
from kvtwist.cli.usage import report_usage

__all__ = ["EXIT_CODES", "Invocation", "cli", "run_command"]

COMMANDS = (
    one_key,
    many_keys,
    watch,
    du,
    import_command,
    batch,
    lock,
    register,
    queue_commands,
    work,
    queue_dashboard,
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
    except click.Abort:  # Ctrl-D at a question, or a signal while a result is printed
        if Interruption.latest and Interruption.latest.number:
            end_by(Interruption.latest.number)
        sys.exit(EXIT_NOT_FOUND)
    except OSError as error:  # click prints --help and --version itself
        if error.errno != errno.ENOSPC or error.filename:
            raise
        from kvtwist.cli.run import exit_code_of_output

        sys.exit(exit_code_of_output(error))
