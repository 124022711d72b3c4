"""Names the cluster and the amount before a command destroys data, and asks the person.

A script that runs on a terminal has that terminal as its input, but must not stop at a question
that earlier releases did not ask. It gets a notice instead. Behind ``ssh -t``, ``docker run -t`` or
a script's ``exec``, nothing shows whether a person is there, so the question has a time limit.
"""

from __future__ import annotations

import os
import select
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.exit_codes import EXIT_NOT_FOUND
from kvtwist.cli.show import Printer, harmless
from kvtwist.errors import KvtwistError

if TYPE_CHECKING:
    from kvtwist.cli.extent import Extent
    from kvtwist.cli.group import Invocation
    from kvtwist.client import Client

SHELL_VARIABLE: Final = "_KVCLI_SHELL_PID"
"""``kvcli shell`` sets it to its process id, if it reads from a terminal."""
ANSWER_SECONDS: Final = 30.0
"""How long a question waits if the terminal may be unattended."""
POLL_SECONDS: Final = 0.1
"""Python handles a signal that arrives just before a system call only when that call returns."""

_IS_WINDOWS = sys.platform == "win32"

Amount = Callable[["Client"], Awaitable[str | None]]
"""Counts what would be lost, such as ``3 keys``. Returns ``None`` if there is no need to ask."""

yes_option = click.option(
    "--yes",
    is_flag=True,
    expose_value=False,
    callback=lambda context, _, given: context.meta.update({__name__: given}),
    help="On a terminal, do not ask before data is destroyed.",
)


def is_wanted(asks_scripts: bool = False) -> bool:
    """Return whether the command runs on a terminal, and without ``--yes``."""
    context = click.get_current_context(silent=True)
    if context is None or context.meta.get(__name__) or not (sys.stdin and sys.stdin.isatty()):
        return False
    return asks_scripts or _leads_foreground() or sys.stderr.isatty()


def confirm(action: str, asks_scripts: bool = False) -> None:
    """Exit with 1 unless the person agrees to *action*, such as ``delete 3 keys in ...``."""
    question = harmless(f"{action[0].upper()}{action[1:]}?")
    if not (asks_scripts or _leads_foreground()):
        Printer(False).error(f"about to {action}")
        return
    has_time_limit = not (asks_scripts or _is_typed())
    if not _ask(question, has_time_limit):
        sys.exit(EXIT_NOT_FOUND)


def confirm_in_cluster(
    invocation: Invocation,
    verb: str,
    amount: Amount,
    *,
    asks_scripts: bool = False,
    extent: Extent | None = None,
) -> None:
    """Count and `confirm`, if that `is_wanted`. Exits as the command would without a cluster."""
    if not is_wanted(asks_scripts):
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
        confirm(action, asks_scripts)


def _ask(question: str, has_time_limit: bool) -> bool:
    """Return whether the answer is yes, or the time limit passes without an answer."""
    if _IS_WINDOWS:
        return click.confirm(question, err=True)
    if sys.platform != "win32" and has_time_limit:
        import termios

        termios.tcflush(sys.stdin, termios.TCIFLUSH)  # earlier input, or its end, is no answer
        question += f" Without an answer, this GOES AHEAD in {ANSWER_SECONDS:g} s."
    while True:
        _show(f"{question} [y/N]: ")
        line = _read_line(ANSWER_SECONDS if has_time_limit else inf)
        if line is None:
            _show("no answer (--yes skips this wait)\n")
            return True
        if not line.endswith(b"\n"):  # Ctrl-D
            _show("\n")
        answer = line.strip().lower()
        if has_time_limit or answer in (b"y", b"yes", b"n", b"no", b""):
            return answer in (b"y", b"yes")


def _show(text: str) -> None:
    """Write to the terminal from which the answer comes, even if standard error is redirected."""
    if _foreground_group() is not None:
        with suppress(OSError), open("/dev/tty", "w", errors="backslashreplace") as terminal:
            terminal.write(text)
            return
    click.echo(text, nl=False, err=True)


def _read_line(seconds: float) -> bytes | None:
    """Return the next line of the input, or ``None`` if there is none in this time."""
    deadline = time.monotonic() + seconds
    try:
        os.read(sys.stdin.fileno(), 0)  # stops a background job, so that its shell reports it
        while not select.select([sys.stdin], [], [], POLL_SECONDS)[0]:
            if time.monotonic() >= deadline:
                return None
        return sys.stdin.buffer.readline()
    except OSError:  # the terminal is gone
        return b""


def _is_typed() -> bool:
    """Return whether an interactive shell has started this leader of the foreground itself.

    bash and zsh put the program that they start into ``$_``. The command of ``ssh -t`` or of a
    container leads its session, so there is no shell above it.
    """
    if os.environ.get(SHELL_VARIABLE) in (str(os.getpid()), str(os.getppid())):
        return True
    if sys.platform != "win32" and os.getsid(0) != os.getpid():
        return os.environ.get("_") in (sys.argv[0], sys.executable)
    return False


def _leads_foreground() -> bool:
    """Return whether this process, or its ``kvcli shell``, leads the foreground process group.

    The commands of a script stay in the script's group.
    """
    leader = _foreground_group()
    is_of_shell = leader == os.getppid() and os.environ.get(SHELL_VARIABLE) == str(leader)
    return leader == os.getpid() or is_of_shell


def _foreground_group() -> int | None:
    """Return the foreground process group, if the input is the controlling terminal."""
    if sys.platform != "win32":
        with suppress(OSError):
            return os.tcgetpgrp(sys.stdin.fileno())
    return None
