"""Explains a wrong command line."""

from __future__ import annotations

import click

from kvtwist.core.text import printable

_LETTERS_MAX = 400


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


def _explain(error: click.UsageError) -> str:
    message = error.format_message()
    if len(message) > _LETTERS_MAX:  # click repeats what was written
        message = f"{message[: _LETTERS_MAX - 100]} ... {message[-100:]}"
    message = printable(" ".join(message.split()))
    takes_text = error.ctx is not None and any(
        isinstance(each, click.Argument) for each in error.ctx.command.params
    )
    if isinstance(error, click.NoSuchOption) and takes_text and not error.possibilities:
        return f"{message} If it is not an option, write -- before it."
    return message
