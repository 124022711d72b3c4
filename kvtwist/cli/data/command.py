"""Makes a ``kvcli`` command of a coroutine function.

The client is made only when the command runs, so that ``kvcli --version`` and shell completion do
not import Twisted.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from functools import update_wrapper
from io import BytesIO
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar

import click

from kvtwist.cli.group import Command, DataCommand, Invocation, cli

if TYPE_CHECKING:
    from kvtwist.client import Item, Record

_READ_BYTES = 1 << 20
_Command = TypeVar("_Command", bound=Callable[..., Coroutine[Any, Any, int]])


def data_command(
    *,
    is_write: bool = False,
    name: str | None = None,
    in_shell: bool = True,
    confirm: Callable[..., None] | None = None,
    group: click.Group = cli,
    advice: str = "",
) -> Callable[[_Command], _Command]:
    """Make a command of the coroutine function. It gets a client, a printer, and its own
    arguments.

    :param name: by default that of the function.
    :param in_shell: whether `kvcli shell` can carry it out itself, on a second thread.
    :param confirm: gets the invocation and the arguments first, and exits if a person says no.
    :param advice: what to do after a signal, if it writes something else than keys.
    """

    def add(command: _Command) -> _Command:
        def invoke(invocation: Invocation, **arguments: Any) -> None:
            if arguments.get("value") == b"-":
                arguments["value"] = read_stdin()
            if confirm is not None:
                confirm(invocation, **arguments)
            invocation.run(
                lambda client, printer: command(client, printer, **arguments),
                is_write=is_write and not arguments.get("dry_run"),
                advice=advice,
            )

        kind = DataCommand if in_shell else Command
        group.command(name, cls=kind)(click.pass_obj(update_wrapper(invoke, command)))
        return command

    return add


def binary_stdin() -> BinaryIO:
    """:raises OSError: when the command has no standard input."""
    if sys.stdin is None:
        raise OSError(errno.EBADF, "standard input is closed")
    return sys.stdin.buffer


def read_stdin() -> bytes:
    """A value. If no node could accept it, a file is refused unread, and a pipe at the limit."""
    from kvtwist.wire.connection.limits import VALUE_BYTES_MAX_MAX

    def check(size_bytes: int) -> None:
        if size_bytes > VALUE_BYTES_MAX_MAX:
            raise click.ClickException(
                f"the input has over {VALUE_BYTES_MAX_MAX >> 20} MiB, "
                "the highest value_bytes_max that a node can have"
            )

    try:
        stream = binary_stdin()
        with suppress(OSError):  # a pipe has no position
            check(os.fstat(stream.fileno()).st_size - stream.tell())
        with BytesIO() as value:
            while piece := stream.read(_READ_BYTES):
                value.write(piece)
                check(value.tell())
                if len(piece) < _READ_BYTES:
                    break  # a terminal would wait for a second Ctrl-D
            return value.getvalue()
    except OSError as error:
        raise click.ClickException(f"cannot read the input: {error.strerror}") from error
    except MemoryError:
        raise click.ClickException("the input is too long for the memory of kvcli") from None


def key_unless_prefix(
    context: click.Context, parameter: click.Parameter, given: str | None
) -> bytes | None:
    """The KEY of a command that can have a ``--prefix`` instead."""
    has_prefix = context.params.get("prefix") is not None
    if given is None and not has_prefix:
        raise click.MissingParameter(ctx=context, param=parameter)
    if given is not None and has_prefix:
        raise click.UsageError("KEY and --prefix exclude each other.", context)
    return None if given is None else os.fsencode(given)


def version_fields(record: Record | Item) -> dict[str, float]:
    """The JSON members with the version and the time to live, if the key expires."""
    version: dict[str, float] = {"version": record.version}
    return version if record.ttl_seconds is None else {**version, "ttl_seconds": record.ttl_seconds}
