"""Names the cluster and the amount before a command destroys data, and asks the person.

Only a yes is a yes: a question waits for its answer, and reads none from a pipe or a file.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TextIO

import click

from kvtwist.cli.exit_codes import EXIT_NOT_FOUND
from kvtwist.cli.keyboard import STDIN
from kvtwist.cli.show import harmless
from kvtwist.errors import KvtwistError

if TYPE_CHECKING:
    from kvtwist.cli.group import Invocation
    from kvtwist.cli.import_progress import Extent
    from kvtwist.client import Client

CONFIRM_VARIABLE: Final = "KVTWIST_CONFIRM"
POLL_SECONDS: Final = 0.1
"""Python handles a signal that arrives just before a system call only when that call returns."""

_IS_WINDOWS = sys.platform == "win32"
_ANSWERS: Final = {b"y": True, b"yes": True, b"n": False, b"no": False, b"": False}

Amount = Callable[["Client"], Awaitable[str | None]]
"""Counts what would be lost, such as ``3 keys``. Returns ``None`` if there is no need to ask."""

yes_option = click.option(
    "--yes",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _, given: context.meta.update({__name__: given}),
    help="Do not ask before data is destroyed.",
)


def is_waived() -> bool:
    """Whether ``--yes`` or `CONFIRM_VARIABLE` has turned the question off."""
    return _mode() == "never" or _has_yes()


def confirm(action: str) -> None:
    """Exit with 1 unless the person agrees to *action*, such as ``delete 3 keys in ...``.

    :raises click.ClickException: when nobody can be asked.
    """
    _demand_terminal(action)
    if not _ask(harmless(f"{action[0].upper()}{action[1:]}?")):
        sys.exit(EXIT_NOT_FOUND)


def confirm_deletion(invocation: Invocation, verb: str, amount: Amount) -> None:
    """Count and `confirm`, for a command that does nothing but destroy. Only ``--yes`` waives
    that."""
    if not _has_yes():
        _demand_terminal(verb)
        _confirm_amount(invocation, verb, amount)


def confirm_in_cluster(
    invocation: Invocation,
    verb: str,
    amount: Amount,
    *,
    needs_yes: bool = False,
    extent: Extent | None = None,
) -> None:
    """Count and `confirm`, unless that `is_waived`.

    :param needs_yes: otherwise the command goes ahead if it runs unattended.
    """
    if not is_waived() and (needs_yes or _is_attended()):
        _confirm_amount(invocation, verb, amount, extent)


def _confirm_amount(
    invocation: Invocation, verb: str, amount: Amount, extent: Extent | None = None
) -> None:
    """Exits as the command would without a cluster."""
    from kvtwist.cli.run import report

    async def describe(client: Client) -> str | None:
        cluster_id = (await client.topology()).cluster_id
        try:
            what = await amount(client)
        except KvtwistError as error:  # the command may need fewer partitions than the count
            what = f"keys that cannot be counted ({error})"
        return what and f"{verb} {what} in cluster {cluster_id[:8]} at {invocation.peers}"

    try:
        action = invocation.query(describe)
    except KvtwistError as error:
        sys.exit(report(error, invocation.printer, extent))
    if action:
        confirm(action)


def _has_yes() -> bool:
    return bool(click.get_current_context().meta.get(__name__))


def _mode() -> str:
    chosen = os.environ.get(CONFIRM_VARIABLE, "")
    if chosen not in ("never", "wait", ""):
        raise click.UsageError(f"{CONFIRM_VARIABLE} must be never, wait or empty")
    return chosen


def _demand_terminal(action: str) -> None:
    if not _can_ask():
        message = f"there is no terminal to ask whether to {action}: add --yes"
        raise click.ClickException(harmless(message))


def _can_ask() -> bool:
    """A background job cannot: it would be stopped at its first read from the terminal."""
    if not _is_terminal(sys.stdin):
        return False
    if sys.platform != "win32":
        with suppress(OSError):  # only the controlling terminal stops jobs
            return os.tcgetpgrp(STDIN) == os.getpgrp()
    return True


def _is_attended() -> bool:
    """A script that captures both output streams expects no question."""
    if _mode() == "wait":
        return _is_terminal(sys.stdin)
    return _can_ask() and (_is_terminal(sys.stdout) or _is_terminal(sys.stderr))


def _is_terminal(stream: TextIO | None) -> bool:
    return stream is not None and stream.isatty()


def _ask(question: str) -> bool:
    if _IS_WINDOWS:
        return click.confirm(question, err=True)
    while True:
        _show(f"{question} [y/N]: ")
        line = _read_line()
        if not line.endswith(b"\n"):  # Ctrl-D
            _show("\n")
        if (answer := _ANSWERS.get(line.strip().lower())) is not None:
            return answer


def _show(text: str) -> None:
    """Write to the terminal from which the answer comes, even if standard error is redirected."""
    if sys.platform != "win32":
        with suppress(OSError):
            os.tcgetpgrp(sys.stdin.fileno())  # fails unless that is the controlling terminal
            with open("/dev/tty", "w", errors="backslashreplace") as terminal:
                terminal.write(text)
            return
    with suppress(OSError):  # the terminal is gone
        click.echo(text, nl=False, err=True)


def _read_line() -> bytes:
    try:
        while not select.select([sys.stdin], [], [], POLL_SECONDS)[0]:
            pass
        return sys.stdin.buffer.readline()
    except OSError:  # the terminal is gone
        return b""
