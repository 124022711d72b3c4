"""Explains a wrong command line.

A message names the place and the cause. It repeats no word that may be a value, or a part of one,
because values can be secrets, and standard error ends up in logs.
"""

from __future__ import annotations

import re
from typing import Final

import click

from kvtwist.core.text import printable

_OPTION_NAME: Final = re.compile(r"--?[a-z][a-z-]{0,30}")
_SUBJECT: Final = re.compile(r"\A.* (?=is not? )", re.DOTALL)


class MissingCommand(click.UsageError):
    """A group was called without a command. The message is the group's help."""

    def __init__(self, context: click.Context) -> None:
        super().__init__(context.get_help(), context)


def report_usage(error: click.ClickException) -> None:
    """Print one line about a wrong command line, or the help if that is missing."""
    if isinstance(error, MissingCommand):
        click.echo(error.format_message(), err=True)
    else:
        click.echo(f"kvcli: {usage_line(error)}", err=True)


def usage_line(error: click.ClickException) -> str:
    """What is wrong, and where the help is."""
    if not isinstance(error, click.UsageError):
        return error.format_message()
    where = error.ctx.command_path if error.ctx else "kvcli"
    return f"{_explain(error)} (see {where} --help)"


def without_value(message: str, subject: str = "it") -> str:
    """Replace the value in "VALUE is no ..." or "VALUE is not ...". The types of click, and
    `kvtwist.cli.quantities`, word all their refusals so."""
    return _SUBJECT.sub(f"{subject} ", message)


def _explain(error: click.UsageError) -> str:
    if isinstance(error, click.NoSuchOption):
        return _no_such_option(error)
    if isinstance(error, click.BadParameter):
        cause = without_value(error.message)
        if cause != error.message:
            error = click.BadParameter(cause, error.ctx, error.param, error.param_hint)
    return printable(" ".join(error.format_message().split()))


def _no_such_option(error: click.NoSuchOption) -> str:
    parameters = error.ctx.command.params if error.ctx else []
    arguments = [each.name for each in parameters if isinstance(each, click.Argument)]
    if "value" not in arguments and _OPTION_NAME.fullmatch(error.option_name):
        message = f"No such option {error.option_name!r}."
    else:
        message = "A word begins with a dash, but there is no such option."
    if error.possibilities:
        return f"{message} Did you mean {' or '.join(map(repr, sorted(error.possibilities)))}?"
    return f"{message} If it is not an option, write -- before it." if arguments else message
