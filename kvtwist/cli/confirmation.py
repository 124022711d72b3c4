"""Names the cluster and the amount before a command destroys data, and asks the person.

Nothing shows whether a person is at a terminal. So a command that scripts may run without
``--yes`` goes ahead after a countdown (`kvtwist.cli.countdown`), except in ``kvcli shell``.
"""

from __future__ import annotations

import os
import select
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TextIO

import click

from kvtwist.cli.countdown import CTRL_D, keys_within_countdown
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND
from kvtwist.cli.keyboard import has_keyboard
from kvtwist.cli.show import Printer, harmless
from kvtwist.errors import KvtwistError

if TYPE_CHECKING:
    from kvtwist.cli.extent import Extent
    from kvtwist.cli.group import Invocation
    from kvtwist.client import Client

SHELL_VARIABLE: Final = "_KVCLI_SHELL_PID"
"""``kvcli shell`` sets it to its process id, if it reads from a terminal."""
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
    help="On a terminal, do not ask before data is destroyed.",
)


def is_wanted(always_waits: bool = False) -> bool:
    """Return whether there is a terminal for a question or a notice, and neither is turned off.

    :param always_waits: the question has no countdown, and `CONFIRM_VARIABLE` does not apply.
    """
    context = click.get_current_context(silent=True)
    if context is None:
        return False
    mode = _mode(always_waits)
    if mode == "never" or context.meta.get(__name__) or not _is_terminal(sys.stdin):
        return False
    # A script that captures both streams expects no question.
    return (
        mode == "wait" or _is_terminal(sys.stderr) or (_is_terminal(sys.stdout) and has_keyboard())
    )


def _is_terminal(stream: TextIO | None) -> bool:
    return stream is not None and stream.isatty()


def confirm(action: str, always_waits: bool = False) -> None:
    """Exit with 1 if the person objects to *action*, such as ``delete 3 keys in ...``."""
    question = harmless(f"{action[0].upper()}{action[1:]}?")
    has_countdown = _mode(always_waits) != "wait"
    if has_countdown and not has_keyboard():
        Printer(False).error(f"about to {action}")
    elif not _ask(question, has_countdown):
        sys.exit(EXIT_NOT_FOUND)


def confirm_in_cluster(
    invocation: Invocation,
    verb: str,
    amount: Amount,
    *,
    always_waits: bool = False,
    extent: Extent | None = None,
) -> None:
    """Count and `confirm`, if that `is_wanted`. Exits as the command would without a cluster."""
    if not is_wanted(always_waits):
        return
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
        confirm(action, always_waits)


def _mode(always_waits: bool) -> str:
    """Return ``never``, ``wait``, or an empty string for the countdown."""
    chosen = "wait" if always_waits else os.environ.get(CONFIRM_VARIABLE, "")
    if chosen not in ("never", "wait", ""):
        raise click.UsageError(f"{CONFIRM_VARIABLE} must be never, wait or empty, not {chosen!r}")
    is_in_shell = os.environ.get(SHELL_VARIABLE) in (str(os.getpid()), str(os.getppid()))
    return chosen or ("wait" if is_in_shell else "")


def _ask(question: str, has_countdown: bool) -> bool:
    """Return whether the answer is yes, or the countdown ends without a key."""
    if _IS_WINDOWS:
        return click.confirm(question, err=True)
    prompt = f"{question} [y/N]: "
    if has_countdown:
        keys = keys_within_countdown(prompt, _show)
        if keys is None:
            _show(f"no answer, going ahead (--yes or {CONFIRM_VARIABLE}=never skips this wait)\n")
            return True
        if keys.endswith(CTRL_D):
            return False
        if keys.endswith(b"\n") and (answer := _ANSWERS.get(keys.strip().lower())) is not None:
            _show("yes\n" if answer else "no\n")
            return answer
    while True:
        _show(prompt)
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
        os.read(sys.stdin.fileno(), 0)  # stops a background job, so that its shell reports it
        while not select.select([sys.stdin], [], [], POLL_SECONDS)[0]:
            pass
        return sys.stdin.buffer.readline()
    except OSError:  # the terminal is gone
        return b""
